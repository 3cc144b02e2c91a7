# Values for the Helm chart kube-prometheus-stack; docs/operate/monitoring.md has the commands. The chart keeps its rules and
# dashboards. The jobs of prometheus.yml replace its ServiceMonitors for Kubernetes components.
kubeStateMetrics: {enabled: false}
kubeEtcd: {enabled: false}
kubernetesServiceMonitors: {enabled: false}
prometheus:
  serviceAccount: {create: false, name: prometheus}
  prometheusSpec:
    additionalScrapeConfigsSecret: {enabled: true, name: trireme-scrape-configs, key: jobs.yml}
prometheus-node-exporter:
  extraArgs:
    # The mounts of pods are below the agent's directory, where the exporter cannot read them.
    - --collector.filesystem.mount-points-exclude=^/(dev|proc|sys|run/netns|var/lib/(kubelet|docker|trireme/agent)/.+)($|/)
