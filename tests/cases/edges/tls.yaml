# The facts are of 2026-11-22T09:00:00Z. A copy in `chain` or `certificates` is a second certificate after the leaf.
SEC-TLS-002 on tls:
- met: tls.presented.chain copied {fingerprint=second, issuer=other, server=false}
- violated: tls.presented[1].chain {issuer_key=other}; tls.presented[1].chain copied {issuer=other}
- remark: tls.presented[1].chain copied {subject=second}; tls.presented[1].chain[0] {fingerprint=ui, server=false}
- met: tls.presented.chain {server=false}
- remark: tls.presented[port=console].chain {fingerprint=ui}; tls.presented[port=console][1].chain {issuer_key=other}
- inconclusive: tls.presented[1] {chain=[], verified=null, detail=timeout}
- inconclusive: tls.logins[port=console][0] {accepted=null}
SEC-TLS-003 on tls:
- met: tls.secrets[0].certificates copied {subject=intermediate, fingerprint=second, key=second}
- violated: tls.secrets[0].certificates copied {subject=intermediate, fingerprint=second, issuer_key=other}
- violated: tls.secrets[0] {certificates=[]}
- violated: tls {handshakes_only=true}; tls.presented.chain {issuer_key=other}; tls.presented.chain copied {issuer=other}
SEC-TLS-004 on tls:
- met: tls.presented.chain copied {fingerprint=second, names=[]}; tls.secrets[1].certificates copied {fingerprint=second, names=[]}
- violated: tls.presented[3] {verified=false}; tls.presented[3].chain copied {names=[], server=false}; tls.presented[3].chain {not_before=$tls.at, not_after=$tls.at}
- met: tls.presented[3] {verified=false}; tls.presented[3].chain {not_after=2026-11-22T08:00:00Z}
- met: tls.presented[3] {verified=false}; tls.presented[3].chain {server=false}
- violated: tls.presented[3].chain copied {}; tls.presented[3].chain[0] {fingerprint=old, names=[]}
- remark: tls.secrets[1].certificates {addresses=[]}
SEC-TLS-006 on tls:
- inconclusive: tls.presented[2] {chain=[], verified=null, detail=timeout}
SEC-TLS-007 on tls:
- met: tls.secrets[1].certificates copied {subject=second, server=false}
- met: tls.secrets[0] copied {entry=ca-client.crt}
- met: tls.secrets[1] copied {entry=client.node.crt}; tls.secrets[1].certificates {subject=server, client=false}
- violated: tls.secrets[1] copied {entry=client.node.crt}; tls.secrets[-1].certificates {client=false}
- inconclusive: tls.secrets[1].certificates {subject=other}; workloads.gaps added {region=us-east-1, subject=pods, error=timeout}
SEC-TLS-008 on tls:
- violated: tls.files[1] {path=/certs/client.root.key}
- violated: tls.files[1] {key=$tls.secrets.5.private_key}; tls.secrets[entry=client.root.crt].certificates {subject=admin}
- met: tls.files[1] {key=unknown}
- inconclusive: tls.files[1] {key=unknown}; tls.secrets[entry=client.root.crt] removed
SEC-TLS-009 on tls:
- advisory: tls.secrets[3:6] removed
- violated: tls.secrets[3:6] removed; tls.files[1] copied {path=/certs/client.root.key, key=deleted}
- met: tls.secrets[0] removed; tls.files[0] {ca_bundle=$tls.trusted_cas}
- violated: tls.secrets[0] removed; tls.files[2] {ca_bundle=$tls.trusted_cas}
- inconclusive: tls.secrets[0] removed; tls.gaps added {region=us-east-1, subject=files, error=timeout, parts=[files]}
- violated: tls.secrets[1].certificates copied {}; tls.secrets[1].certificates[0] {key=other}
- met: tls.secrets[:3] {secret=own-node, mounted=true}; tls.secrets[3:6] {secret=own-client}
- violated: tls.secrets[:3] {secret=own-node}
SEC-TLS-010 on tls:
- violated: tls.files[1] {mode=0401}
- met: tls.files[1] {mode=0740}
- violated: tls.files[1] {mode=0440, owner=1}
- violated: tls.files[1] {mode=0401, owner=1}
SEC-TLS-012 on tls:
- met: tls.secrets[1].certificates {not_before=$tls.at, not_after=2026-12-22T09:00:00Z}
- violated: tls.secrets[1].certificates {not_after=2026-12-21T09:00:00Z}
- met: tls.secrets[1].certificates {not_after=2026-12-21T09:00:00Z}; tls.secrets[1] {renewed=true}
- violated: tls.secrets[1].certificates copied {fingerprint=second, not_after=2026-12-21T09:00:00Z}; tls.secrets[1] {renewed=true}
- violated: tls.secrets[1].certificates {not_after=$tls.at}
