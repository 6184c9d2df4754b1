# A private CA for one eraft cluster, the certificate that all nodes share, and an operator's certificate.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: eraft-selfsigned
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: eraft-ca
spec:
  secretName: eraft-ca
  isCA: true
  commonName: eraft CA
  duration: 87600h # 10 years
  # Keep the key when the CA is renewed, so that the certificates it has issued stay valid.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: eraft-selfsigned, kind: Issuer }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: eraft-ca
spec:
  ca: { secretName: eraft-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: eraft-nodes
spec:
  secretName: eraft-tls
  commonName: eraft nodes
  duration: 2160h # 90 days
  renewBefore: 720h # 30 days; nodes start to warn 14 days before expiry
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  # A node is both a TLS server and a TLS client of its peers.
  usages: [digital signature, server auth, client auth]
  issuerRef: { name: eraft-ca, kind: Issuer }
  # Both lists cover every size. Add three entries to each for a further group. A wildcard such as *.eraft-g100 does not
  # work, because a wildcard must be followed by at least two labels.
  dnsNames:
    # The client Service. Replace `default` with the cluster's namespace.
    - eraft
    - eraft.default
    - eraft.default.svc
    - eraft.default.svc.cluster.local
    # The pods.
    - eraft-ctrler-1.eraft-ctrler
    - eraft-ctrler-2.eraft-ctrler
    - eraft-ctrler-3.eraft-ctrler
    - eraft-g100-1.eraft-g100
    - eraft-g100-2.eraft-g100
    - eraft-g100-3.eraft-g100
    - eraft-g101-1.eraft-g101
    - eraft-g101-2.eraft-g101
    - eraft-g101-3.eraft-g101
    - eraft-g102-1.eraft-g102
    - eraft-g102-2.eraft-g102
    - eraft-g102-3.eraft-g102
    - eraft-g103-1.eraft-g103
    - eraft-g103-2.eraft-g103
    - eraft-g103-3.eraft-g103
  uris:
    - eraft://peer/ctrler/n1
    - eraft://peer/ctrler/n2
    - eraft://peer/ctrler/n3
    - eraft://peer/g100/n1
    - eraft://peer/g100/n2
    - eraft://peer/g100/n3
    - eraft://peer/g101/n1
    - eraft://peer/g101/n2
    - eraft://peer/g101/n3
    - eraft://peer/g102/n1
    - eraft://peer/g102/n2
    - eraft://peer/g102/n3
    - eraft://peer/g103/n1
    - eraft://peer/g103/n2
    - eraft://peer/g103/n3
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: eraft-admin
spec:
  secretName: eraft-admin-tls
  commonName: admin
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, client auth]
  issuerRef: { name: eraft-ca, kind: Issuer }
  uris: ["eraft://operator/admin"]
