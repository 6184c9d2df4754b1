# Enables mutual TLS with the certificates in the Secret `eraft-tls`. Create the Secret as described in docs/operate/DEPLOYMENT.md,
# or let cert-manager create it (see ./cert-manager). Add this line to a size's kustomization.yaml:
#   components: [../tls]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/volumes
        value: [{ name: tls, secret: { secretName: eraft-tls, defaultMode: 0440 } }]
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: { name: tls, mountPath: /tls, readOnly: true }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: ERAFT_TLS_CA, value: /tls/ca.crt }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: ERAFT_TLS_CERT, value: /tls/tls.crt }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: ERAFT_TLS_KEY, value: /tls/tls.key }
