# Applications for the test of the export. The template has what Go's JSON writes in its own way.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: "<&>"}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: "é"}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web, annotations: {trireme.io/roll-on-change: "true"}}
    spec:
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: &pod
          terminationGracePeriodSeconds: 0
          nodeSelector: {kubernetes.io/hostname: node-1}
          hostNetwork: false
          securityContext: {fsGroup: 0}
          initContainers: [{name: init, image: IMAGE, command: ["true"], stdin: false}]
          containers:
            - name: main
              image: IMAGE
              command: [sh, -c, "true && echo '<é\u2028>' >/dev/null; exec sleep 99999"]
              env: [{name: EMPTY, value: ""}, {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}},
                    {name: CPU, valueFrom: {resourceFieldRef: {resource: requests.cpu}}}]
              envFrom: [{secretRef: {name: db}}]
              ports: [{containerPort: 80, name: http}]
              resources: {requests: {cpu: 0.01, memory: 1024Ki}}
              readinessProbe: {exec: {command: ["true"]}, initialDelaySeconds: 0}
              volumeMounts: [{name: settings, mountPath: /settings, readOnly: false}]
          volumes:
            - {name: settings, projected: {sources: [{configMap: {name: settings}}]}}
            - {name: empty, emptyDir: {}}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: agent}
    spec:
      selector: {matchLabels: {app: agent}}
      template: {metadata: {labels: {app: agent}, annotations: {}}, spec: *pod}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      selector: {matchLabels: {app: db}}
      template: {metadata: {labels: {app: db}}, spec: *pod}
      volumeClaimTemplates:
        - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: once}
    spec: &job
      template: {spec: {restartPolicy: Never, containers: [{name: main, image: IMAGE, command: ["true"]}]}}
  - {apiVersion: batch/v1, kind: CronJob, metadata: {name: never}, spec: {schedule: "@yearly", suspend: true, jobTemplate: {spec: *job}}}
  - {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}}
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}
  - {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}, spec: {podSelector: {matchLabels: {app: db}}}}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: web}
    spec: {ingressClassName: other, defaultBackend: {service: {name: web, port: {number: 80}}}}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: widgets.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {plural: widgets, kind: Widget}
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
