# Scrapes servers at their admin API, and roadside units through an issuer, as edge-configs/production
# sets them up: over TLS, and with an API key of the role viewer.
# Replace the host names. Relative paths start at this file's directory.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alerts expect jobs whose names start with "verge".
  # List every regional node and verge-cloud. Servers with different keys need a job each.
  - job_name: verge
    scheme: https
    tls_config:
      ca_file: admin-ca.pem
    authorization:
      credentials_file: monitoring.secret
    static_configs:
      - targets:
          - regional-1.example.com:18083
          - regional-2.example.com:18083
          - cloud-1.example.com:18085

  # The issuer lists the units and asks each over the mesh, so they need no open port.
  - job_name: verge-units
    scheme: https
    tls_config:
      ca_file: admin-ca.pem
    authorization:
      credentials_file: monitoring.secret
    http_sd_configs:
      - url: https://regional-1.example.com:18083/api/v1/prometheus-targets
        refresh_interval: 15s
        tls_config:
          ca_file: admin-ca.pem
        authorization:
          # Older versions of Prometheus have no default type in service discovery.
          type: Bearer
          credentials_file: monitoring.secret
    relabel_configs:
      - {action: keep, source_labels: [role], regex: rsu}
      # Spelt as in the first job, so that VergeDown can tell when the issuer is the cause.
      - {target_label: __address__, replacement: "regional-1.example.com:18083"}
      - {target_label: via, source_labels: [__address__]}
