# Values for the Helm chart kube-prometheus-stack; docs/monitoring.md has the commands. The chart keeps its rules and
# dashboards. The jobs of prometheus.yml replace its ServiceMonitors for Kubernetes components.
kubeStateMetrics: {enabled: false}
kubeEtcd: {enabled: false}
kubernetesServiceMonitors: {enabled: false}
prometheus:
  serviceAccount: {create: false, name: prometheus}
  prometheusSpec:
    additionalScrapeConfigsSecret: {enabled: true, name: trireme-scrape-configs, key: jobs.yml}
