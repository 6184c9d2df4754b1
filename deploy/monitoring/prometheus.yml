# Prometheus configuration for eraft: the alert rules and the nodes' admin ports (`eraft serve … --admin HOST:PORT`).
#
# The rules and the dashboard identify a cluster by the `job` label and a Raft group by the `group` label. Give each cluster its
# own job, with a name that starts with "eraft". Group names are arbitrary.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: eraft
    static_configs:
      - targets: ["db1:9001", "db2:9001", "db3:9001"]
        labels: { group: kv }
      # For a sharded cluster, list each group instead. Nodes on the same host need different ports.
      # - targets: ["db1:9001", "db2:9001", "db3:9001"]
      #   labels: { group: ctrler }
      # - targets: ["db1:9002", "db2:9002", "db3:9002"]
      #   labels: { group: "100" }

# To send the alerts to an Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]
