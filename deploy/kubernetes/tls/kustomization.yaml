# Enables mutual TLS with the certificates in the Secret `eraft-tls`. Every size has this component, and applying it twice changes
# nothing. Create the Secret with ./issue-certificates.sh, or let cert-manager create it (see ./cert-manager).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet }
    patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: any }
      spec:
        template:
          spec:
            containers:
              - name: eraft
                env:
                  - { name: ERAFT_TLS_CA, value: /tls/ca.crt }
                  - { name: ERAFT_TLS_CERT, value: /tls/tls.crt }
                  - { name: ERAFT_TLS_KEY, value: /tls/tls.key }
                volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
            volumes: [{ name: tls, secret: { secretName: eraft-tls, defaultMode: 0440 } }]
  # The autoscaler, if the size has one, gets the operator's key but not that of the nodes.
  - target: { kind: Deployment, name: eraft-scaler }
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: { name: any }
      spec:
        template:
          spec:
            containers:
              - name: scaler
                env:
                  - { name: ERAFT_TLS_CA, value: /tls/ca.crt }
                  - { name: ERAFT_TLS_CERT, value: /tls/tls.crt }
                  - { name: ERAFT_TLS_KEY, value: /tls/tls.key }
                volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
            volumes:
              - name: tls
                secret:
                  secretName: eraft-tls
                  defaultMode: 0440
                  items: [{ key: ca.crt, path: ca.crt }, { key: admin.crt, path: tls.crt }, { key: admin.key, path: tls.key }]
