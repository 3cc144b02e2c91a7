# Format: see defaults.yaml.
templates:
  - &v2 {spec: {template: {spec: {containers: [{name: main, image: v2}]}}}}
  - &running {status: {phase: Running}, metadata: {deletionTimestamp: null}}
  - &running_v2 {status: {phase: Running}, spec: {containers: [{image: v2}]}}

scenarios:
  - name: replicaset
    controllers: [replicaset]
    steps:
      # Longer than a gap: a pod that no cache has cannot be adopted.
      - {create: pods/orphan, wait: 12}
      - {create: replicasets/web}
      - {expect: replicasets/web, with: {status: {readyReplicas: 2}}}
      - {delete: pods/orphan, with: {gracePeriodSeconds: 0}, wait: 2}
      - {expect: pods, with: *running, count: 2}
      - {patch: replicasets/web, with: {spec: {replicas: 1}}}
      - {expect: pods}

  - name: replicationcontroller
    controllers: [replicationcontroller]
    steps:
      - {create: replicationcontrollers/web, with: {spec: {replicas: 1}}}
      - {expect: pods, with: *running}
      - {patch: replicationcontrollers/web, with: {spec: {replicas: 2}}}
      - {expect: replicationcontrollers/web, with: {status: {readyReplicas: 2}}}

  - name: replicaset-orphaned
    controllers: [replicaset, garbage-collector]
    steps:
      - {create: replicasets/web, with: {spec: {replicas: 1}}}
      - {expect: replicasets/web, with: {status: {readyReplicas: 1}}}
      - {delete: replicasets/web, with: {propagationPolicy: Orphan}}
      - {expect: replicasets, count: 0}
      - {expect: pods, with: {metadata: {ownerReferences: []}}}

  - name: deployment-rolling
    controllers: [deployment, replicaset]
    always: [{of: replicasets, most: 2}]
    steps:
      - {create: deployments/web, with: {spec: {replicas: 1}}}
      - {expect: deployments/web, with: {status: {availableReplicas: 1}}}
      - {patch: deployments/web, with: *v2}
      - {expect: pods, with: *running_v2}
      - {expect: pods}

  - name: deployment-recreate
    controllers: [deployment, replicaset]
    always: [{of: pods, uniform: metadata.labels}]
    steps:
      - {create: deployments/web, with: {spec: {replicas: 1, revisionHistoryLimit: 0, strategy: {type: Recreate}}}}
      - {expect: deployments/web, with: {status: {availableReplicas: 1}}}
      - {patch: deployments/web, with: *v2}
      - {expect: pods, with: *running_v2}
      - {expect: replicasets}

  - name: statefulset
    controllers: [statefulset]
    steps:
      - create: statefulsets/db
        with:
          spec:
            volumeClaimTemplates:
              - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
      - {expect: statefulsets/db, with: {status: {readyReplicas: 2}}}
      - {patch: statefulsets/db, with: *v2}
      - {expect: pods, with: *running_v2, count: 2}
      - {expect: persistentvolumeclaims, count: 2}

  - name: statefulset-scaled-down
    controllers: [statefulset, garbage-collector]
    steps:
      - create: statefulsets/db
        with:
          spec:
            podManagementPolicy: Parallel
            persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
            volumeClaimTemplates:
              - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
      - {expect: statefulsets/db, with: {status: {readyReplicas: 2}}}
      - {patch: statefulsets/db, with: {spec: {replicas: 1}}}
      - {expect: persistentvolumeclaims/data-db-1, count: 0}
      - {expect: persistentvolumeclaims/data-db-0}

  - name: daemonset
    controllers: [daemonset]
    steps:
      - {create: nodes/n1}
      - {create: daemonsets/web}
      - {expect: pods, with: *running}
      - {patch: daemonsets/web, with: *v2}
      - {expect: pods, with: *running_v2}
      - {create: nodes/n2}
      - {expect: daemonsets/web, with: {status: {numberReady: 2, updatedNumberScheduled: 2}}}

  - name: job-completes
    controllers: [job]
    steps:
      - {create: jobs/work, with: {spec: {completions: 2}}}
      - {expect: jobs/work, with: {status: {succeeded: 2, conditions: [{type: Complete}]}}}
      - {expect: pods, with: {metadata: {finalizers: []}}, count: 2}

  - name: job-fails
    controllers: [job]
    steps:
      - {create: jobs/work, with: {spec: {backoffLimit: 1, template: {metadata: {annotations: {outcome: Failed}}}}}}
      - {expect: jobs/work, with: {status: {failed: 2, conditions: [{type: Failed}]}}}

  - name: cronjob
    controllers: [cronjob]
    always: [{of: jobs, most: 1}]
    steps:
      - {create: cronjobs/work, with: {spec: {concurrencyPolicy: Forbid, successfulJobsHistoryLimit: 0}}}
      - {expect: cronjobs/work, with: {status: {active: [{kind: Job}]}}, wait: 75}
      - {patch: cronjobs/work, with: {spec: {suspend: true}}, wait: 15}
      - {patch: jobs/work-31557601, with: {status: {completionTime: $in 0, conditions: [{type: Complete, status: "True"}]}}}
      - {expect: jobs, count: 0}

  - name: ttl-after-finished
    controllers: [ttl-after-finished]
    steps:
      - create: jobs/expires
        with: &finished
          spec: {ttlSecondsAfterFinished: 8}
          status: {conditions: [{type: Complete, status: "True", lastTransitionTime: $in 0}]}
      - {create: jobs/prolonged, with: *finished, wait: 6}
      - {patch: jobs/prolonged, with: {spec: {ttlSecondsAfterFinished: 86400}}}
      - {expect: jobs/expires, with: {metadata: {finalizers: [foregroundDeletion]}}}

  - name: autoscaler
    controllers: [autoscaler]
    # A new leader has no record of the last decision, and reports the next one.
    ignore: ["horizontalpodautoscalers:status.conditions", "horizontalpodautoscalers:status.lastScaleTime"]
    steps:
      - {create: deployments/web, with: {status: {replicas: 2}}}
      - create: horizontalpodautoscalers/web
        with:
          spec:
            scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
            maxReplicas: 5
            metrics: [{type: External, external: {metric: {name: jobs}, target: {type: AverageValue, averageValue: "10"}}}]
      - {expect: deployments/web, with: {spec: {replicas: 3}}}

  - name: autoscaler-to-zero
    controllers: [autoscaler]
    ignore: ["horizontalpodautoscalers:status"]
    steps:
      - {create: deployments/web, with: {status: {replicas: 0}}}
      - create: horizontalpodautoscalers/web
        with:
          spec:
            scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
            minReplicas: 0
            maxReplicas: 5
            metrics: [{type: External, external: {metric: {name: idle}, target: {type: AverageValue, averageValue: "10"}}}]
            behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
      - {expect: deployments/web, with: {spec: {replicas: 0}}}
      - patch: horizontalpodautoscalers/web
        with:
          spec:
            metrics: [{type: External, external: {metric: {name: jobs}, target: {type: AverageValue, averageValue: "10"}}}]
      - {expect: deployments/web, with: {spec: {replicas: 3}}}

  - name: disruption
    controllers: [disruption]
    steps:
      - {create: pods/a}
      - {create: pods/b}
      - {create: poddisruptionbudgets/web, with: {spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}}
      - {expect: poddisruptionbudgets/web, with: {status: {disruptionsAllowed: 1}}}
      - {delete: pods/b, with: {gracePeriodSeconds: 0}, wait: 2}
      - {create: pods/b, with: {metadata: {labels: {app: other}}}}
      - {expect: poddisruptionbudgets/web, with: {status: {disruptionsAllowed: 0, expectedPods: 1}}}

  - name: stale-pod-disruption
    controllers: [stale-pod-disruption]
    steps:
      - {create: pods/a, wait: 2}
      - {create: pods/b, wait: 2}
      - {patch: pods/a, with: &target {status: {conditions: [{type: DisruptionTarget, status: "True", lastTransitionTime: $in -112}]}}}
      - {patch: pods/b, with: *target, wait: 6}
      - {patch: pods/b, with: {status: {conditions: [{type: DisruptionTarget, status: "True", reason: TerminationByKubelet}]}}}
      - {expect: pods/a, with: {status: {conditions: [{type: DisruptionTarget, status: "False"}]}}}
