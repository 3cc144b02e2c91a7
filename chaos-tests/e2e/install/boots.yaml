# `local-0` needs everything that a node can keep for a boot without a server. `exclusive-0` and `once` must wait for one.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {colour: green}
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: swordfish}
---
apiVersion: v1
kind: Service
metadata: {name: local}
spec:
  selector: {app: local}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: local}
spec:
  selector: {matchLabels: {app: local}}
  template:
    metadata: {labels: {app: local}}
    spec:
      containers:
        - name: main
          image: trireme/hello
          envFrom: [{secretRef: {name: login}}]
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}
          volumeMounts:
            - {name: settings, mountPath: /etc/hello}
            - {name: login, mountPath: /login}
            - {name: data, mountPath: /data}
      volumes:
        - {name: settings, configMap: {name: settings}}
        - {name: login, secret: {secretName: login}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: exclusive}
spec:
  selector: {matchLabels: {app: exclusive}}
  template:
    metadata: {labels: {app: exclusive}}
    spec:
      containers: [{name: main, image: trireme/hello}]
---
apiVersion: v1
kind: Pod
metadata: {name: once}
spec:
  restartPolicy: OnFailure
  containers: [{name: main, image: trireme/hello}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  containers: [{name: main, image: trireme/hello, imagePullPolicy: Always}]
