# Scrapes the three regions of `hanse up`. For another installation, see docs/guides/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
# The alerts and the dashboards rely on these two job names.
scrape_configs:
  - job_name: hanse-server
    static_configs:
      - targets: ["127.0.1.1:8447", "127.0.2.1:8447", "127.0.3.1:8447"]
  - job_name: hanse-agent
    static_configs:
      - targets: ["127.0.1.1:8448", "127.0.2.1:8448", "127.0.3.1:8448"]
