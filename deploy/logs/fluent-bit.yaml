# Ships the logs of all nodes on a host from the systemd journal to Elasticsearch. Needs Fluent Bit 3.2 or later.
#   ELASTIC=logs.example fluent-bit -c fluent-bit.yaml
# With log-format = "json" in /etc/eraft/*.toml each log field becomes a document field. Other lines are sent unparsed.
service:
  flush: 5

parsers:
  - name: eraft
    format: json
    time_key: timestamp
    time_format: "%Y-%m-%dT%H:%M:%S.%L%z"

pipeline:
  inputs:
    - name: systemd
      tag: eraft.*
      systemd_filter: SYSLOG_IDENTIFIER=eraft
      strip_underscores: on
      # Stores the journal cursor, so that a restart sends no duplicates. The directory must exist.
      db: /var/lib/fluent-bit/eraft.db
  filters:
    - name: parser
      match: eraft.*
      key_name: MESSAGE
      parser: eraft
      reserve_data: on
  outputs:
    - name: es
      match: eraft.*
      host: ${ELASTIC}
      logstash_format: on
      logstash_prefix: eraft
      suppress_type_name: on
