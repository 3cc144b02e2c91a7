# Upgrades a cluster with system-upgrade-controller: the servers one at a time, and then the nodes.
# A machine that fails goes back, and holds up all others. To try it again, change `version` in both Plans.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: trireme-upgrade
  namespace: system-upgrade
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: trireme-upgrade
rules:
  - apiGroups: [upgrade.cattle.io]
    resources: [plans]
    resourceNames: [trireme-servers, trireme-nodes]
    verbs: [get]
  - nonResourceURLs: [/trireme/v1/members]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: trireme-upgrade
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: trireme-upgrade
subjects:
  - kind: ServiceAccount
    name: trireme-upgrade
    namespace: system-upgrade
---
apiVersion: upgrade.cattle.io/v1
kind: Plan
metadata:
  name: trireme-servers
  namespace: system-upgrade
spec:
  version: "@VERSION@"
  concurrency: 1
  nodeSelector:
    matchExpressions:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  serviceAccountName: trireme-upgrade
  priorityClassName: system-node-critical
  tolerations: [{operator: Exists}]
  # No deadline: a Job that finds the cluster unhealthy tries again.
  jobActiveDeadlineSecs: 0
  upgrade:
    image: "@IMAGE@"
    args: [upgrade, --from-plan]
---
apiVersion: upgrade.cattle.io/v1
kind: Plan
metadata:
  name: trireme-nodes
  namespace: system-upgrade
spec:
  version: "@VERSION@"
  concurrency: 1
  nodeSelector:
    matchExpressions:
      - {key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}
      - {key: kubernetes.io/os, operator: In, values: [linux]}
  serviceAccountName: trireme-upgrade
  priorityClassName: system-node-critical
  tolerations: [{operator: Exists}]
  # No deadline: the first Job waits for all servers.
  jobActiveDeadlineSecs: 0
  prepare:
    image: "@IMAGE@"
    args: [upgrade, --wait-for-plan, trireme-servers]
  upgrade:
    image: "@IMAGE@"
    args: [upgrade, --from-plan]
