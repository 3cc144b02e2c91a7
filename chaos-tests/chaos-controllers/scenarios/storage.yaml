# Format: see defaults.yaml.
templates:
  - &uses_data {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}
  - &bound {status: {phase: Bound}}
  - &at_once {gracePeriodSeconds: 0}

scenarios:
  - name: volume-binder
    controllers: [volume-binder]
    always: [{of: persistentvolumeclaims, unique: spec.volumeName}, {of: persistentvolumes, unique: spec.claimRef.uid}]
    steps:
      - {create: persistentvolumes/small}
      - {create: persistentvolumes/large, with: {spec: {capacity: {storage: 2Gi}}}}
      - {expect: persistentvolumes, with: {status: {phase: Available}}, count: 2, wait: 15}
      - {create: persistentvolumeclaims/data}
      - {expect: persistentvolumeclaims/data, with: {spec: {volumeName: small}, status: {phase: Bound}}}
      - {delete: persistentvolumeclaims/data, wait: 1}
      - {create: persistentvolumeclaims/data}
      - {expect: persistentvolumeclaims/data, with: {spec: {volumeName: large}, status: {phase: Bound}}}
      - {expect: persistentvolumes/small, with: {status: {phase: Released}}}

  - name: local-volumes
    controllers: [local-volumes, volume-binder]
    always: [{of: persistentvolumes, most: 1}]
    steps:
      # Longer than a gap: for an unknown node, the scheduler would have to select again.
      - {create: nodes/n1, wait: 11}
      - {create: storageclasses/local, with: {provisioner: trireme.io/local-path, volumeBindingMode: WaitForFirstConsumer}}
      - create: persistentvolumeclaims/data
        with: {metadata: {annotations: {volume.kubernetes.io/selected-node: n1}}, spec: {storageClassName: local}}
      - {expect: persistentvolumeclaims/data, with: {metadata: {annotations: {volume.trireme.io/refused: no pod uses the claim}}}}
      - {expect: persistentvolumes, count: 0}
      - {create: pods/db-0, with: *uses_data}
      - {expect: persistentvolumeclaims/data, with: *bound}
      - {delete: pods/db-0, with: *at_once}
      - {delete: persistentvolumeclaims/data}
      - {expect: persistentvolumes, count: 0}

  - name: attach-detach
    controllers: [attach-detach]
    always: [{of: volumeattachments, most: 1}]
    steps:
      - {create: nodes/n1, with: &managed {metadata: {annotations: {volumes.kubernetes.io/controller-managed-attach-detach: "true"}}}}
      - {create: nodes/n2, with: *managed}
      - create: persistentvolumeclaims/data
        with: {metadata: {annotations: {pv.kubernetes.io/bind-completed: "yes"}}, spec: {volumeName: disk}, status: {phase: Bound}}
      - create: persistentvolumes/disk
        with: {spec: {claimRef: {namespace: default, name: data, uid: $uid persistentvolumeclaims/data}}, status: {phase: Bound}}
      - {create: pods/db-0, with: *uses_data}
      - {expect: nodes/n1, with: &attached {status: {volumesAttached: [{name: ~disk}]}}}
      - {delete: pods/db-0, with: *at_once, wait: 1}
      - {create: pods/db-0, with: {spec: {nodeName: n2, volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}}
      - {expect: nodes/n2, with: *attached}
      - {expect: nodes, with: *attached}

  - name: volumes-share-a-disk
    controllers: [attach-detach]
    always: [{of: volumeattachments, most: 1}]
    steps:
      - {create: nodes/n1, with: *managed}
      - {create: nodes/n2, with: *managed}
      - {create: persistentvolumeclaims/data, with: {spec: {volumeName: first}}}
      - {create: persistentvolumeclaims/copy, with: {spec: {volumeName: second}}}
      - {create: persistentvolumes/first, with: {spec: {claimRef: {namespace: default, name: data}}}}
      - {create: persistentvolumes/second, with: {spec: {claimRef: {namespace: default, name: copy}}}}
      - {create: pods/a, with: *uses_data}
      - {expect: nodes/n1, with: *attached}
      - {create: pods/b, with: {spec: {nodeName: n2, volumes: [{name: data, persistentVolumeClaim: {claimName: copy}}]}}, wait: 5}
      # The attachment outlives its PersistentVolume.
      - {delete: persistentvolumes/first, wait: 1}
      - {delete: pods/a, with: *at_once}
      - {expect: nodes/n2, with: *attached}
      - {expect: nodes, with: *attached}

  - name: ephemeral-volumes
    controllers: [ephemeral-volumes]
    steps:
      - create: pods/a
        with:
          spec:
            volumes:
              - name: data
                ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
      - {delete: persistentvolumeclaims/a-data}
      - {expect: persistentvolumeclaims/a-data}

  - name: volume-protection
    controllers: [volume-protection]
    steps:
      - {create: persistentvolumes/disk, with: *bound}
      - {create: persistentvolumeclaims/data}
      - {expect: persistentvolumeclaims/data, with: {metadata: {finalizers: [~protection]}}}
      - {expect: persistentvolumes/disk, with: {metadata: {finalizers: [~protection]}}}
      - {patch: persistentvolumeclaims/data, with: *bound}
      - {expect: persistentvolumeclaims/data, with: {status: {conditions: [{type: Unused, status: "True"}]}}}
      - {create: pods/a, with: *uses_data, wait: 2}
      - {expect: persistentvolumeclaims/data, with: {status: {conditions: [{type: Unused, status: "False"}]}}}
      - {delete: persistentvolumes/disk}
      - {delete: persistentvolumeclaims/data, wait: 3}
      - {expect: persistentvolumeclaims/data}
      - {expect: persistentvolumes/disk}
      - {delete: pods/a, with: *at_once, wait: 1}
      - {create: pods/a}
      - {expect: persistentvolumeclaims, count: 0}
      - {patch: persistentvolumes/disk, with: {status: {phase: Released}}}
      - {expect: persistentvolumes, count: 0}

  - name: class-protection
    controllers: [class-protection]
    steps:
      - {create: volumeattributesclasses/fast, with: {driverName: disks.example.com, parameters: {iops: "9"}}}
      - {expect: volumeattributesclasses/fast, with: {metadata: {finalizers: [~protection]}}}
      - {create: persistentvolumeclaims/data, with: {spec: {volumeAttributesClassName: fast}}, wait: 1}
      - {delete: volumeattributesclasses/fast, wait: 3}
      - {expect: volumeattributesclasses/fast}
      - {delete: persistentvolumeclaims/data}
      - {expect: volumeattributesclasses, count: 0}

  - name: storage-migration
    controllers: [storage-migration]
    steps:
      - {create: secrets/a}
      - {create: secrets/b}
      - {expect: secrets, with: {metadata: {labels: {migrated: "true"}}}, count: 2}

  - name: resource-claims
    controllers: [resource-claims]
    steps:
      - {create: resourceclaimtemplates/gpu, with: {spec: {spec: &gpu {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}}}}
      - {create: pods/a, with: {spec: {resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]}}}
      - {expect: pods/a, with: {status: {phase: Running, resourceClaimStatuses: [{name: gpu}]}}}
      - {patch: pods/a, with: {status: {phase: Succeeded}}}
      - {expect: resourceclaims, count: 0}

  - name: device-taints
    controllers: [resource-claims]
    steps:
      - create: resourceslices/n1
        with: {spec: {driver: gpu.example.com, nodeName: n1, pool: {name: n1, generation: 1, resourceSliceCount: 1}, devices: [{name: gpu}]}}
      - create: resourceclaims/gpu
        with:
          metadata: {finalizers: [resource.kubernetes.io/delete-protection]}
          spec: *gpu
          status: {allocation: {devices: {results: [{request: gpu, driver: gpu.example.com, pool: n1, device: gpu}]}}}
      - {create: pods/a, with: {spec: {nodeName: n1, resourceClaims: [{name: gpu, resourceClaimName: gpu}]}}}
      - {expect: resourceclaims/gpu, with: {status: {reservedFor: [{name: a}]}}}
      - {patch: resourceslices/n1, with: {spec: {devices: [{name: gpu, taints: [{key: broken, effect: NoExecute}]}]}}}
      - {expect: pods, count: 0}
      - {expect: resourceclaims/gpu, with: {status: {allocation: null}}}

  - name: device-taint-rules
    controllers: [resource-claims]
    # The count of evicted pods starts again with each leader.
    ignore: ["devicetaintrules:status"]
    steps:
      - create: resourceclaims/gpu
        with:
          metadata: {finalizers: [resource.kubernetes.io/delete-protection]}
          spec: *gpu
          status: {allocation: {devices: {results: [{request: gpu, driver: gpu.example.com, pool: n1, device: gpu}]}}}
      - {create: pods/a, with: {spec: {nodeName: n1, resourceClaims: [{name: gpu, resourceClaimName: gpu}]}}}
      - {expect: resourceclaims/gpu, with: {status: {reservedFor: [{name: a}]}}}
      - {create: devicetaintrules/repair, with: {spec: {deviceSelector: {pool: n1}, taint: {key: repair, effect: NoExecute}}}}
      - {expect: pods, count: 0}
      - {expect: devicetaintrules/repair, with: {status: {conditions: [{type: EvictionInProgress, status: "False"}]}}}
