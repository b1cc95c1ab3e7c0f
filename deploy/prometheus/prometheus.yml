# Scrapes servers and Sentinels that have the directive `metrics-port 9121`. Add each proxy with the address of its `--metrics`.
global:
  scrape_interval: 10s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["127.0.0.1:9121"]
