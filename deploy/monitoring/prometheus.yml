# Scrapes the admin API of each node and of verge-cloud, over TLS and with an API key of the role viewer.
# Replace the targets. Relative paths start at this file's directory.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert VergeDown expects a job whose name starts with "verge".
  # Nodes with different keys need a job each.
  - job_name: verge
    scheme: https
    tls_config:
      ca_file: admin-ca.pem
    authorization:
      credentials_file: monitoring.secret
    static_configs:
      - targets:
          - regional-1.example.com:18083
          - rsu-1.example.com:18083
          - cloud-1.example.com:18083
