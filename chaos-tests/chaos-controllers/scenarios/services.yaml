# Format: see defaults.yaml.
scenarios:
  - name: endpoints
    controllers: [endpoints, endpoint-slices]
    steps:
      - {create: nodes/n1}
      - {create: pods/a, with: {metadata: {annotations: {ip: 10.244.0.1}}}}
      - {create: services/web}
      - {expect: endpointslices, with: {endpoints: [{addresses: [10.244.0.1]}]}}
      - {expect: endpoints/web, with: {subsets: [{addresses: [{ip: 10.244.0.1}]}]}}
      - {delete: pods/a, with: {gracePeriodSeconds: 0}, wait: 1}
      - {create: pods/a, with: {metadata: {annotations: {ip: 10.244.0.2}}}}
      - {expect: endpointslices, with: {endpoints: [{addresses: [10.244.0.2]}]}}
      - {expect: endpoints/web, with: {subsets: [{addresses: [{ip: 10.244.0.2}]}]}}
      - {expect: endpointslices}
      - {delete: services/web}
      - {expect: endpoints, count: 0}

  - name: endpoint-slice-mirroring
    controllers: [endpoint-slice-mirroring]
    steps:
      - {create: services/db, with: {spec: {selector: null}}}
      - {create: endpoints/db, with: {subsets: [{addresses: [{ip: 198.51.100.1}], ports: [{port: 80}]}]}}
      - {expect: endpointslices, with: {endpoints: [{addresses: [198.51.100.1]}]}}
      - {patch: endpoints/db, with: {subsets: [{addresses: [{ip: 198.51.100.2}], ports: [{port: 80}]}]}}
      - {expect: endpointslices, with: {endpoints: [{addresses: [198.51.100.2]}]}}

  - name: dns-pods
    controllers: [dns-pods]
    steps:
      - {create: services/kube-system/kube-dns, with: {spec: {selector: null}}}
      - {create: nodes/n1, with: &asks {metadata: {labels: {trireme.io/dns-pod: "true"}}}}
      - {expect: daemonsets/kube-system/trireme-dns}
      - {expect: services/kube-system/kube-dns, with: &selects {spec: {selector: {k8s-app: kube-dns}}}}
      - {delete: daemonsets/kube-system/trireme-dns, wait: 1}
      - {expect: daemonsets/kube-system/trireme-dns}
      - {patch: nodes/n1, with: {metadata: {labels: {trireme.io/dns-pod: null}}}}
      - {expect: daemonsets/kube-system/trireme-dns, count: 0}
      - {expect: services/kube-system/kube-dns, with: *selects, count: 0}
      - {create: nodes/n2, with: *asks}
      - {expect: services/kube-system/kube-dns, with: *selects}

  - name: load-balancer
    controllers: [load-balancer]
    always: [{of: services, unique: status.loadBalancer.ingress}]
    # The order of the assignments is free.
    ignore: ["services:status"]
    steps:
      - {create: services/a, with: &balancer {spec: {type: LoadBalancer, allocateLoadBalancerNodePorts: false}}}
      - {create: services/b, with: *balancer}
      - {expect: services, with: &assigned {status: {conditions: [{status: "True"}]}}, count: 2}
      - {create: services/c, with: *balancer}
      - {expect: services/c, with: {status: {conditions: [{status: "False"}]}}}
      - {delete: services/a}
      - {expect: services/c, with: *assigned}

  - name: service-cidr
    controllers: [service-cidr]
    steps:
      - {create: servicecidrs/more, with: {spec: {cidrs: [10.97.0.0/24]}}}
      - {expect: servicecidrs/more, with: {metadata: {finalizers: [~finalizer]}, status: {conditions: [{status: "True"}]}}}
      - create: ipaddresses/10.97.0.5
        with:
          metadata: {labels: {ipaddress.kubernetes.io/managed-by: ipallocator.k8s.io}}
          spec: {parentRef: {resource: services, namespace: default, name: web}}
        wait: 2
      - {delete: servicecidrs/more}
      - {expect: servicecidrs/more, with: {status: {conditions: [{reason: Terminating}]}}}
      - {delete: ipaddresses/10.97.0.5}
      - {expect: servicecidrs, count: 0}
