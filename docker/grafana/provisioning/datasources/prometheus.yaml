apiVersion: 1
datasources:
  - name: Prometheus
    uid: prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    jsonData:
      # Must equal Prometheus' scrape_interval: Grafana derives its rate windows from it.
      timeInterval: 5s
