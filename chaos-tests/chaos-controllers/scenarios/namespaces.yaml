# Format: see defaults.yaml.
scenarios:
  - name: namespace
    controllers: [namespace]
    steps:
      - {create: namespaces/team}
      - {create: pods/team/a}
      - {create: configmaps/team/a, wait: 2}
      - {delete: namespaces/team}
      - {create: namespaces/team}
      - {expect: configmaps, count: 0}
      - {create: configmaps/team/new}

  - name: namespace-contents
    controllers: [service-account, root-ca]
    steps:
      - {create: namespaces/team}
      - {expect: serviceaccounts/team/default}
      - {expect: configmaps/team/kube-root-ca.crt, wait: 1}
      - {delete: serviceaccounts/team/default}
      - {delete: configmaps/team/kube-root-ca.crt}
      - {patch: configmaps/team/kube-root-ca.crt, with: {data: {ca.crt: other}}}
      - {expect: configmaps/team/kube-root-ca.crt, with: {data: {ca.crt: ~BEGIN}}}
      - {expect: serviceaccounts/team/default}

  - name: resource-quota
    controllers: [resource-quota]
    steps:
      - {create: pods/a}
      - {create: configmaps/a}
      - {create: resourcequotas/limits, with: {spec: {hard: {pods: "5", configmaps: "5", requests.cpu: "5"}}}}
      - {expect: resourcequotas/limits, with: {status: {used: {pods: "1", configmaps: "1"}}}}
      - {delete: configmaps/a}
      - {delete: pods/a, with: {gracePeriodSeconds: 0}, wait: 1}
      - {create: pods/a, with: {spec: {containers: [{name: main, image: v1, resources: {requests: {cpu: "2"}}}]}}}
      - {expect: resourcequotas/limits, with: {status: {used: {pods: "1", configmaps: "0", requests.cpu: "2"}}}}

  - name: garbage-collector
    controllers: [garbage-collector]
    steps:
      - {create: configmaps/a}
      - {create: configmaps/b}
      - create: secrets/of-a
        with: {metadata: {ownerReferences: [&a {apiVersion: v1, kind: ConfigMap, name: a, uid: $uid configmaps/a}]}}
      - create: secrets/of-both
        with:
          metadata:
            ownerReferences: [*a, {apiVersion: v1, kind: ConfigMap, name: b, uid: $uid configmaps/b, blockOwnerDeletion: true}]
        wait: 1
      - {delete: configmaps/a, wait: 1}
      - {create: configmaps/a}
      - {expect: secrets/of-a, count: 0}
      - {expect: secrets/of-both}
      - {delete: configmaps/b, with: {propagationPolicy: Foreground}}
      - {expect: configmaps/b, count: 0}
      - {expect: secrets, count: 0}
