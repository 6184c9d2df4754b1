# Turns TLS off, so every pod that can reach a node can read and modify all data. List it last in a size's kustomization.yaml:
#   components: [../tls, ../plaintext]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [../insecure]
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
                  - { name: ERAFT_TLS_CA, $patch: delete }
                  - { name: ERAFT_TLS_CERT, $patch: delete }
                  - { name: ERAFT_TLS_KEY, $patch: delete }
                volumeMounts: [{ mountPath: /tls, $patch: delete }]
            volumes: [{ name: tls, $patch: delete }]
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
                  - { name: ERAFT_TLS_CA, $patch: delete }
                  - { name: ERAFT_TLS_CERT, $patch: delete }
                  - { name: ERAFT_TLS_KEY, $patch: delete }
                volumeMounts: [{ mountPath: /tls, $patch: delete }]
            volumes: [{ name: tls, $patch: delete }]
