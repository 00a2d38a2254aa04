# Kubeconfig settings, and what the API server must see (`seen`) or what the refusal must name (`refused`).
# tests/unit/kube/test_transport.py tries each with a request, an exec stream and the real kubectl. Numbers are discovery cases.
# `cluster` and `user` are merged into a working context. Only the proxy, at $PROXY, can reach api.mesh.invalid.
2 tokenFile ends in a newline: {user: {tokenFile: token.txt}, seen: {authorization: [Bearer canary-file-token]}}
tokenFile wins over token: {user: {tokenFile: token.txt, token: other}, seen: {authorization: [Bearer canary-file-token]}}
token replaces a missing tokenFile: {user: {tokenFile: gone, token: other}, seen: {authorization: [Bearer other]}}
token in place of tokenFile: {user: {tokenFile: canary-misplaced}, refused: tokenFile}
token with a line break: {user: {token: "canary-one\ncanary-two"}, refused: token contains a line break}
token of another type: {user: {token: [canary-in-a-list]}, refused: "token: Input should be a valid string"}
basic authentication: {user: {username: a, password: b}, seen: {authorization: [Basic YTpi]}}
basic authentication outside Latin-1: {user: {username: a, password: €}, seen: {authorization: [Basic YTrigqw=]}}
token and username: {user: {token: canary-token-1, username: a}, refused: username}
client certificate: {user: {client-certificate: first.pem, client-key: first.pem}, seen: {certificate: first}}
key that is not PEM: {user: {client-certificate: ca.crt, client-key: token.txt}, refused: client-key}
key of another certificate: {user: {client-certificate: ca.crt, client-key: second.pem}, refused: client-key}
key that is not base64: {user: {client-key-data: canary-key!}, refused: client-key-data}
auth-provider: {user: {auth-provider: {name: oidc, config: {id-token: canary-id}}}, refused: auth-provider oidc}
insecure-skip-tls-verify: {cluster: {insecure-skip-tls-verify: true}, refused: insecure-skip-tls-verify}
CA that is none: {cluster: {certificate-authority: token.txt}, refused: certificate-authority}
password in the server's URL: {cluster: {server: "https://a:canary@127.0.0.1:$PORT"}, refused: server}

3 proxy-url:
  cluster: {server: &hidden "https://api.mesh.invalid:$PORT", proxy-url: "http://$PROXY"}
  env: {NO_PROXY: "*"}
  seen: &proxied {authorization: [Bearer t], proxy: http}
3 HTTPS_PROXY and HTTP_PROXY differ:
  cluster: {server: *hidden}
  env: {HTTPS_PROXY: "$PROXY", HTTP_PROXY: "http://127.0.0.1:1", https_proxy: "http://127.0.0.1:1"}
  seen: *proxied
3 proxy with a password:
  cluster: {server: *hidden}
  env: {https_proxy: "http://me:canary%40proxy@$PROXY"}
  seen: {authorization: [Bearer t], proxy: "http me:canary@proxy"}
3 SOCKS5 proxy:
  cluster: {server: *hidden, proxy-url: "socks5://me:canary%40proxy@$PROXY"}
  seen: {authorization: [Bearer t], proxy: "socks5 me:canary@proxy"}
3 tls-server-name through a proxy:
  cluster: {server: "https://other.invalid:$PORT", tls-server-name: api.mesh.invalid, proxy-url: "http://$PROXY"}
  seen: *proxied
loopback ignores proxy variables: {env: {HTTPS_PROXY: "http://$PROXY"}, seen: {authorization: [Bearer t]}}
loopback follows proxy-url: {cluster: {proxy-url: "http://$PROXY"}, seen: *proxied}
TLS to the proxy: {cluster: {proxy-url: "https://me:canary@$PROXY"}, refused: proxy-url}
malformed proxy variable: {cluster: {server: *hidden}, env: {HTTPS_PROXY: "http://me:canary/x@$PROXY"}, refused: HTTPS_PROXY}

4 impersonation:
  user: {token: t, as: reader, as-uid: "7", as-groups: [a, Prüfer], as-user-extra: {example.com/scope: [read, list]}}
  seen:
    authorization: [Bearer t]
    impersonate-user: [reader]
    impersonate-uid: ["7"]
    impersonate-group: [a, Prüfer]
    impersonate-extra-example.com%2fscope: [read, list]
groups without a user: {user: {token: t, as-groups: [a]}, refused: as-groups}

exec plugin:
  user: {exec: &plugin {apiVersion: client.authentication.k8s.io/v1, command: ./plugin, interactiveMode: Never, env: null}}
  seen: {authorization: [Bearer canary-plugin-token]}
token wins over an exec plugin: {user: {token: t, exec: *plugin}, seen: {authorization: [Bearer t]}}
certificate wins over an exec plugin:
  user: {client-certificate: first.pem, client-key: first.pem, exec: *plugin}
  seen: {certificate: first}
missing exec plugin:
  user: {exec: {<<: *plugin, command: no-such-plugin, installHint: Install it.}}
  refused: "exec plugin no-such-plugin cannot be started: .* Install it"
failing exec plugin:
  user: {exec: {<<: *plugin, command: sh, args: [-c, "echo canary-out; echo canary-err >&2; exit 3"]}}
  refused: exec plugin sh exited with code 3
exec plugin prints a bare token: {user: {exec: {<<: *plugin, command: echo, args: [canary-bare]}}, refused: no ExecCredential}
interactive exec plugin: {user: {exec: {<<: *plugin, interactiveMode: Always}}, refused: interactiveMode}
