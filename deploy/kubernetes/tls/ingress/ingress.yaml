# Exposes the HTTP and gRPC APIs through ingress-nginx, which must run with --enable-ssl-passthrough. The controller routes by the
# server name and does not terminate TLS, so the nodes verify each client's certificate themselves.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: eraft
  annotations:
    nginx.ingress.kubernetes.io/ssl-passthrough: "true"
spec:
  ingressClassName: nginx
  rules:
    - host: eraft.example.com
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: eraft, port: { number: 5001 } } }
