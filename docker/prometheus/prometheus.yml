# Scrape every broker: each reports only the partitions that it leads and the groups that it
# coordinates.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: ottla
    static_configs:
      - targets: ["ottla:8080", "ottla-2:8080", "ottla-3:8080"]
