# Scrapes the pods of the Helm release "verge" in the namespace "verge", without the Prometheus Operator.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: verge
    dns_sd_configs:
      - names: [_metrics._tcp.verge-mesh.verge.svc.cluster.local]
