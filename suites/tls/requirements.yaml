# The fields are described in docs/internals/catalogue.md.
area: SEC-TLS
name: TLS and certificates
depends_on: [NET-UNDR-006, SEC-TLS-009]

requirements:
  SEC-TLS-001:
    title: The SQL port turns plaintext away and insists on TLS.
    severity: blocker
    needs: [database]
    layer: tls
    affects_service: false
    symptom_of: [database-listener-down]
    # A server that accepts plaintext verifies no client certificate.
    explains: [SEC-TLS-013, SEC-TLS-015]
    depends_on: [DB-FORM-001]

  SEC-TLS-002:
    title: The console port speaks HTTPS with a certificate of the cluster's authority.
    severity: critical
    needs: [database-workload]
    layer: tls
    symptom_of: [database-listener-down]
    # The HTTP port carries no SQL.
    causes: [DB-FORM-019, NET-POL-010]
    depends_on: [DB-FORM-001]

  SEC-TLS-003:
    title: The node and client Secrets of all regions hold exactly the planned CA certificates.
    severity: blocker
    needs: [database-workload]
    layer: tls
    causes: [database-outage]
    # An untrusted certificate fails every handshake.
    explains: [SEC-TLS-002, SEC-TLS-005]

  SEC-TLS-004:
    title: A region's node certificates carry all the names planned for that region.
    severity: critical
    needs: [database-workload]
    layer: tls
    causes: [database-outage]

  SEC-TLS-005:
    title: The name that each database pod advertises is in the certificate that it serves.
    severity: critical
    needs: [database-workload]
    layer: tls
    symptom_of: [database-listener-down, SEC-TLS-004]
    causes: [database-outage]
    depends_on: [DB-FORM-001]

  SEC-TLS-006:
    title: Every region has node certificates of its own that do not pass for another region's names.
    severity: critical
    needs: [database-workload]
    layer: tls

  SEC-TLS-007:
    title: Node and client certificates carry the subject and the usages that the database asks for.
    severity: critical
    needs: [database-workload]
    layer: tls
    causes: [database-outage]

  SEC-TLS-008:
    title: No CA private key is in a Secret of the database's namespaces or among the keys mounted in its pods.
    severity: blocker
    needs: [database-workload]
    layer: hygiene

  SEC-TLS-009:
    title: Each region's namespace has the secrets of the database's node and root client.
    severity: critical
    needs: [database-workload]
    layer: tls
    causes: [database-outage]
    # The pods cannot start.
    explains: [database-node-down, pod-records-missing]

  SEC-TLS-010:
    title: Mounted keys can be read by their owner alone.
    severity: normal
    needs: [database-workload]
    layer: hygiene

  SEC-TLS-011:
    title: The root client's key is not mounted in database pods.
    severity: normal
    level: should
    needs: [database-workload]
    layer: hygiene

  SEC-TLS-012:
    title: Every certificate in the database's Secrets and at its ports is valid now and for the planned time ahead.
    severity: critical
    needs: [database-workload]
    layer: tls
    causes: [database-outage]
    # An untrusted certificate fails every handshake.
    explains: [SEC-TLS-002, SEC-TLS-005]
    depends_on: [DB-FORM-001]

  SEC-TLS-013:
    title: The declared SQL user cannot log in without credentials, or with a certificate of another CA.
    severity: blocker
    needs: [database]
    layer: tls
    affects_service: false
    symptom_of: [database-listener-down]
    depends_on: [DB-FORM-001]

  SEC-TLS-014:
    title: The demonstration users of the guides cannot log in with their published password.
    severity: critical
    needs: [database]
    layer: hygiene
    depends_on: [DB-FORM-001]

  SEC-TLS-015:
    title: A node with a certificate of another authority is not let in.
    severity: critical
    needs: [database]
    layer: tls
    affects_service: false
    symptom_of: [database-listener-down]
    depends_on: [DB-FORM-001]
