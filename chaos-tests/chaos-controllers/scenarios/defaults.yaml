# Defaults of the objects that scenarios create, by resource. The other files of this directory have the scenarios.
#
# A step is one of these. One that is not possible yet is repeated until it is.
#   {create: OBJECT, with: FIELDS}   FIELDS are merged into the defaults. They may have a status and a creation time.
#   {patch: OBJECT, with: FIELDS}    a merge patch, also of the status
#   {delete: OBJECT, with: OPTIONS}
#   {expect: OBJECT, with: FIELDS, count: N}   N objects (by default 1) have these fields and list items. `~TEXT` matches a part
#                                              of a string, `[]` an empty or absent list.
# `wait: SECONDS` delays the next step. Use it instead of `expect` between steps whose intermediate state a watch should miss.
# OBJECT is PLURAL/NAMESPACE/NAME or PLURAL/NAME; `expect` also takes PLURAL. In FIELDS, `$uid OBJECT` is the object's uid, and
# `$in SECONDS` a time from now.
#
# Pods run after 1 s, on `n1` unless they name a node, and terminate in 1 s. Annotations change that: `outcome` is the phase in
# which a pod ends after 1 s, `ip` its address; with `stuck` it never terminates. A Lease with `renewed` is renewed every 10 s.
pods: &pod
  metadata: {labels: {app: web}}
  spec:
    containers: &containers [{name: main, image: v1}]
nodes:
  status:
    conditions: [{type: Ready, status: "True"}]
deployments: &workload
  spec: {replicas: 2, selector: &selector {matchLabels: {app: web}}, template: *pod}
replicasets: *workload
statefulsets: *workload
replicationcontrollers:
  spec: {replicas: 2, template: *pod}
daemonsets:
  spec: {selector: *selector, template: *pod}
jobs: &job
  spec:
    template:
      metadata: {annotations: {outcome: Succeeded}}
      spec: {restartPolicy: Never, containers: *containers}
cronjobs:
  spec: {schedule: "* * * * *", jobTemplate: *job}
services:
  spec: {selector: {app: web}, clusterIP: 10.96.0.5, clusterIPs: [10.96.0.5], ipFamilies: [IPv4], ports: [{port: 80}]}
persistentvolumeclaims:
  spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
persistentvolumes:
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: disks.example.com, volumeHandle: disk}}
