# Format: see defaults.yaml.
templates:
  - &asks
    metadata: {annotations: {trireme.io/roll-on-change: "true"}}
    spec:
      template:
        spec:
          containers: [{name: main, image: v1, envFrom: [{configMapRef: {name: app}}, {secretRef: {name: db}}]}]
  - &recorded {metadata: {annotations: {trireme.io/configuration-digests: ~Secret/db}}}
  - &rolled_once {metadata: {generation: 2}, spec: {template: {metadata: {annotations: {trireme.io/rolled-for: ~Secret/db}}}}}

scenarios:
  - name: replaced-before-eviction
    controllers: [replicaset]
    steps:
      - {create: pods/old, wait: 12}
      - {create: replicasets/web, with: {spec: {replicas: 1}}}
      - {expect: replicasets/web, with: {status: {readyReplicas: 1}}}
      - {patch: pods/old, with: {metadata: {annotations: {trireme.io/replacement-requested: $in 0}}}}
      - {expect: pods, with: {status: {phase: Running}, metadata: {deletionTimestamp: null}}, count: 2}
      - {expect: pods/old, count: 0}
      - {expect: replicasets/web, with: {status: {replicas: 1, readyReplicas: 1}}}

  - name: replacement-expires
    controllers: [replicaset]
    steps:
      - {create: pods/old, wait: 12}
      - {create: replicasets/web, with: {spec: {replicas: 1, minReadySeconds: 9999}}}
      - {expect: replicasets/web, with: {status: {readyReplicas: 1}}}
      # Without a Deployment, a mark lasts for 3,720 s.
      - {patch: pods/old, with: {metadata: {annotations: {trireme.io/replacement-requested: $in -3690}}}}
      - {expect: pods, count: 2}
      - {expect: pods/old, with: {metadata: {annotations: {trireme.io/replacement-requested: null}}}}
      - {expect: pods}

  - name: roll-on-change
    controllers: [roll-on-change, deployment]
    always: [{of: replicasets, most: 2}]
    # The stamp of the template has a revision, and the name of a ReplicaSet depends on it.
    ignore: [replicasets, "deployments:spec.template.metadata", "deployments:status.conditions"]
    steps:
      - {create: configmaps/app, with: {data: {a: "1"}}}
      - {create: secrets/db, with: {data: {a: MQ==}}}
      - {create: deployments/web, with: *asks}
      - {expect: deployments/web, with: *recorded}
      - {patch: configmaps/app, with: {metadata: {labels: {a: b}}}, wait: 1}
      - {patch: configmaps/app, with: {data: {a: "2"}}, wait: 1}
      - {patch: configmaps/app, with: {data: {a: "1"}}, wait: 30}
      - {expect: replicasets}
      - {patch: configmaps/app, with: {data: {a: "3"}}, wait: 2}
      - {patch: secrets/db, with: {data: {a: Mg==}}, wait: 2}
      - {patch: configmaps/app, with: {data: {a: "4"}}}
      - {expect: replicasets, count: 2}

  - name: roll-on-change-sets
    controllers: [roll-on-change]
    ignore: ["statefulsets:spec.template.metadata", "daemonsets:spec.template.metadata"]
    steps:
      - {create: secrets/db, with: {data: {a: MQ==}}}
      - {create: statefulsets/web, with: *asks}
      - {create: daemonsets/web, with: *asks}
      - {expect: statefulsets/web, with: *recorded}
      - {expect: daemonsets/web, with: *recorded}
      - {patch: secrets/db, with: {data: {a: Mg==}}, wait: 40}
      - {expect: statefulsets/web, with: *rolled_once}
      - {expect: daemonsets/web, with: *rolled_once}
      - {patch: daemonsets/web, with: {metadata: {annotations: {trireme.io/roll-on-change: null}}}}
      - {expect: daemonsets/web, with: {metadata: {generation: 2, annotations: {trireme.io/configuration-digests: null}}}}
