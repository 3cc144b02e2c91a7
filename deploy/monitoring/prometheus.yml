# For a Prometheus in a pod with the service account of rbac.yaml. The jobs have the names that the rules and dashboards of
# the kubernetes-mixin expect. One process has the metrics of several Kubernetes components: each job keeps its part.
global:
  scrape_interval: 30s
  evaluation_interval: 30s
rule_files: [alerts.yml]
scrape_configs:
  - &server
    job_name: apiserver
    scheme: https
    authorization: &token
      type: Bearer
      credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token
    tls_config: &tls
      ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    http_sd_configs:
      - &discovery
        url: https://kubernetes.default.svc/metrics/targets?role=server
        refresh_interval: 30s
        authorization: *token
        tls_config: *tls
    metric_relabel_configs:
      - {action: drop, source_labels: [__name__, component], regex: "scheduler_.*|rest_client_.*;kube-.*"}

  - <<: *server
    job_name: kube-scheduler
    metric_relabel_configs:
      - {action: keep, source_labels: [__name__, component], regex: "(scheduler|process|go)_.*|rest_client_.*;kube-scheduler"}

  - <<: *server
    job_name: kube-controller-manager
    metric_relabel_configs:
      - {action: keep, source_labels: [__name__, component], regex: "(workqueue|process|go)_.*|rest_client_.*;kube-controller-manager"}

  # Every server has all objects, so one answers.
  - job_name: kube-state-metrics
    scheme: https
    metrics_path: /metrics/state
    honor_labels: true
    authorization: *token
    tls_config: *tls
    static_configs:
      - targets: [kubernetes.default.svc:443]

  - &node
    job_name: kubelet
    scheme: https
    honor_labels: true
    authorization: *token
    tls_config: *tls
    http_sd_configs:
      - <<: *discovery
        url: https://kubernetes.default.svc/metrics/targets?role=node
    relabel_configs:
      - {source_labels: [__metrics_path__], target_label: metrics_path}
      - {target_label: job, replacement: kubelet}
      # Tunneled nodes are scraped through the servers.
      - &instance {source_labels: [__address__], target_label: instance}
      - &api_address {source_labels: [__meta_trireme_api_path], regex: .+, target_label: __address__, replacement: "kubernetes.default.svc:443"}
      - &api_path {source_labels: [__meta_trireme_api_path, __metrics_path__], separator: "", target_label: __metrics_path__}
    metric_relabel_configs:
      - {action: drop, source_labels: [__name__, component], regex: "(kubeproxy|coredns)_.*|rest_client_.*;kube-proxy"}

  - <<: *node
    job_name: cadvisor
    metrics_path: /metrics/cadvisor

  - <<: *node
    job_name: probes
    metrics_path: /metrics/probes

  - <<: *node
    job_name: kube-proxy
    relabel_configs: [*instance, *api_address, *api_path]
    metric_relabel_configs:
      - {action: keep, source_labels: [__name__, component], regex: "(kubeproxy|process)_.*|rest_client_.*;kube-proxy"}

  - <<: *node
    job_name: coredns
    relabel_configs: [*instance, *api_address, *api_path]
    metric_relabel_configs:
      - {action: keep, source_labels: [__name__], regex: coredns_.*}

  # Pods with the annotation prometheus.io/scrape: "true", and optionally prometheus.io/port and prometheus.io/path.
  - job_name: pods
    http_sd_configs:
      - <<: *discovery
        url: https://kubernetes.default.svc/metrics/targets?role=pod
