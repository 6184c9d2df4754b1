# Gives every pod that can reach a node full access without TLS, while the nodes also accept TLS. A running cluster needs this while it
# moves to TLS (see "Enabling TLS on a running cluster" in docs/operate/DEPLOYMENT.md):
#   components: [../tls, ../insecure]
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
            containers: [{ name: eraft, env: [{ name: ERAFT_INSECURE, value: "true" }] }]
