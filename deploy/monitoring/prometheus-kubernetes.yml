# Discovers the pods of deploy/kubernetes and sets the labels that the alert rules and the dashboard need. Prometheus must run
# in the Kubernetes cluster and have permission to list and watch pods.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: eraft
    scrape_interval: 10s
    kubernetes_sd_configs: [{ role: pod }]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: eraft;admin
        action: keep
      # Pod and group names repeat in every namespace, so each namespace becomes a job of its own.
      - { source_labels: [__meta_kubernetes_namespace], target_label: job, replacement: eraft-$1 }
      - { source_labels: [__meta_kubernetes_namespace], target_label: namespace }
      - { source_labels: [__meta_kubernetes_pod_label_eraft_group], target_label: group }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
