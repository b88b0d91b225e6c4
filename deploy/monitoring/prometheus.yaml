# An example Prometheus configuration for LeaseMQ. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: leasemq
    # A token with the monitor role from the brokers' admin.tokens. The metrics listener does not need it.
    # authorization: { credentials_file: /run/secrets/prometheus }
    # The dashboard and the alerts use the label leasemq_cluster to tell deployments apart.
    static_configs:
      # A standalone broker on this machine, scraped through its admin listener. That needs a login once the broker has
      # credentials: then run it with --metrics-listen 127.0.0.1:9326 and use that port, or enable the token above.
      - targets: ["127.0.0.1:9325"]
        labels:
          leasemq_cluster: local

      # A cluster whose nodes run with --metrics-listen 0.0.0.0:9326. List every node, including a witness.
      # Do not scrape through a load balancer, because each node reports different metrics.
      # - targets: ["10.0.0.1:9326", "10.0.0.2:9326", "10.0.0.3:9326"]
      #   labels:
      #     leasemq_cluster: production
