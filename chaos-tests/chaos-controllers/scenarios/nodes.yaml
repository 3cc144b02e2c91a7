# Format: see defaults.yaml.
scenarios:
  - name: node-lifecycle
    controllers: [node-lifecycle, taint-eviction]
    steps:
      - {create: leases/kube-node-lease/n2, with: {metadata: {annotations: {renewed: "true"}}}}
      - {create: nodes/n1}
      - {create: nodes/n2}
      - {create: pods/stays}
      - create: pods/leaves
        with:
          spec:
            tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}]
      - {expect: pods/leaves, count: 0}
      - {expect: pods/stays, with: {status: {conditions: [{type: Ready, status: "False"}]}}}
      - {create: leases/kube-node-lease/n1, with: {metadata: {annotations: {renewed: "true"}}}, wait: 11}
      - {patch: nodes/n1, with: {status: {conditions: [{type: Ready, status: "True"}]}}}
      - {expect: nodes, with: {spec: {taints: []}}, count: 2}

  - name: extra-replica
    controllers: [node-lifecycle, replicaset]
    # The taints of n2 depend on the length of the run.
    ignore: [nodes]
    steps:
      - {create: leases/kube-node-lease/n1, with: {metadata: {annotations: {renewed: "true"}}}}
      - {create: nodes/n1}
      - {create: nodes/n2, with: {status: {conditions: [{type: Ready, status: Unknown}]}}}
      - {create: pods/old, with: {metadata: {annotations: {stuck: "true"}}, spec: {nodeName: n2}, status: {phase: Running}}, wait: 12}
      - {create: replicasets/web, with: {spec: {replicas: 1}}}
      - {expect: replicasets/web, with: {status: {replicas: 1}}}
      - create: pods/extra
        with:
          metadata:
            annotations: {trireme.io/extra-replica-for: old}
            ownerReferences:
              - {apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: $uid replicasets/web, controller: true, blockOwnerDeletion: true}
      - {expect: pods/extra, with: {metadata: {annotations: {trireme.io/extra-replica-for: null}}, status: {phase: Running}}}
      - {expect: pods/old, with: {metadata: {deletionGracePeriodSeconds: 30}}}
      - {expect: replicasets/web, with: {status: {replicas: 1, readyReplicas: 1, terminatingReplicas: 1}}}
      - {expect: pods, count: 2}

  - name: taint-eviction
    controllers: [taint-eviction]
    steps:
      - {create: nodes/n1}
      - {create: pods/leaves}
      - create: pods/stays
        with: {spec: {tolerations: [{key: repair, operator: Exists, effect: NoExecute, tolerationSeconds: 30}]}}
        wait: 2
      - {patch: nodes/n1, with: {spec: {taints: [{key: repair, effect: NoExecute}]}}, wait: 28}
      - {expect: pods/leaves, count: 0}
      - {patch: nodes/n1, with: {spec: {taints: null}}}
      - {expect: pods/stays}

  - name: pod-gc
    controllers: [pod-gc]
    steps:
      - {create: nodes/n1}
      - {create: nodes/n2}
      - {create: nodes/n3}
      - {create: pods/stays}
      - {create: pods/orphaned, with: {spec: {nodeName: n2}}}
      - {create: pods/stuck, with: {metadata: {annotations: {stuck: "true"}}, spec: {nodeName: n3}}, wait: 2}
      - {delete: pods/stuck}
      - {patch: nodes/n3, with: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: []}}}
      - {delete: nodes/n1}
      - {delete: nodes/n2, wait: 35}
      - {create: nodes/n1}
      - {expect: pods}
      - {expect: pods/stays}

  - name: back-in-service
    controllers: [pod-gc]
    steps:
      - {create: nodes/n1, with: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: []}}}
      - {create: pods/before, with: &stuck {metadata: {annotations: {stuck: "true"}}}}
      - {create: pods/after, with: *stuck, wait: 2}
      - {delete: pods/before}
      - {expect: pods/before, count: 0}
      - {patch: nodes/n1, with: {spec: {taints: null}}, wait: 1}
      - {delete: pods/after}
      - {expect: pods/after}

  - name: terminated-pods
    controllers: [pod-gc]
    steps:
      - {create: nodes/n1}
      - {create: pods/a, with: &ends {metadata: {annotations: {outcome: Succeeded}}}, wait: 1}
      - {create: pods/b, with: *ends, wait: 1}
      - {create: pods/c, with: *ends}
      - {expect: pods/a, count: 0}
      - {expect: pods, count: 2}

  - name: node-ipam
    controllers: [node-ipam, node-secret-ttl]
    always: [{of: nodes, unique: spec.podCIDR}]
    # The order of the assignments is free.
    ignore: ["nodes:spec"]
    steps:
      - {create: nodes/n1}
      - {create: nodes/n2}
      - {create: nodes/n3}
      - {expect: nodes, with: &assigned {spec: {podCIDR: ~/24}, metadata: {annotations: {node.alpha.kubernetes.io/ttl: "0"}}}, count: 3}
      - {delete: nodes/n1, wait: 1}
      - {create: nodes/n1}
      - {expect: nodes, with: *assigned, count: 3}
