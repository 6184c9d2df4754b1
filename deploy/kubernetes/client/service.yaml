# The address for applications. It balances connections over the ready nodes of all groups, each of which forwards requests to the
# right leader. If you rename it, also change ERAFT_ALLOWED_HOSTS in ../base/node.yaml and the names in the node certificate.
apiVersion: v1
kind: Service
metadata:
  name: eraft
spec:
  ports:
    # The port carries HTTP, gRPC and eraft's own protocol, so a service mesh must treat it as plain TCP.
    - { name: api, port: 5001, targetPort: grpc, appProtocol: tcp }
