# The size `large` with an autoscaler, for which groups 101 to 103 are standby groups. See docs/operate/AUTOSCALING.md.
#   kubectl apply -k deploy/kubernetes/autoscaled
resources: [../large, scaler.yaml, permissions.yaml]
components: [../tls]
# Set newName and newTag to the image in your registry. The image of the nodes is set in ../large.
images: [{ name: eraft-scaler, newName: eraft-scaler, newTag: latest }]
patches:
  # The autoscaler owns the replicas of the standby groups. With a number here, every `kubectl apply` would reset them.
  - target: { kind: StatefulSet, labelSelector: "eraft/group notin (ctrler, 100)" }
    patch: |
      - op: remove
        path: /spec/replicas
  # A standby node is ready before its group has first joined, but cannot forward requests yet. So the client Service selects
  # only the permanent nodes, which forward to all groups.
  - target: { kind: StatefulSet, labelSelector: "eraft/group in (ctrler, 100)" }
    patch: |
      - op: add
        path: /spec/template/metadata/labels/eraft~1permanent
        value: "true"
  - target: { kind: Service, labelSelector: "!eraft/group" }
    patch: |
      - op: add
        path: /spec/selector/eraft~1permanent
        value: "true"
