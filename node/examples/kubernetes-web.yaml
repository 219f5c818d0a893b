# Two web servers behind a Service. Needs a root agent. Either command deploys it:
#
#   kubectl apply -f kubernetes-web.yaml
#   starling deploy kubernetes-web.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
data:
  GREETING: hello
---
apiVersion: v1
kind: Secret
metadata:
  name: web
stringData:
  PASSWORD: example
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      volumes:
        - name: site
          emptyDir: {}
      initContainers:
        - name: render
          image: busybox:1.37
          command: [sh, -c, 'echo "$GREETING" >/www/index.html']
          envFrom:
            - configMapRef: {name: web}
          volumeMounts:
            - {name: site, mountPath: /www}
      containers:
        - name: httpd
          image: busybox:1.37
          command: [sh, -c, 'trap exit TERM; cat /www/index.html; httpd -f -p 8080 -h /www & wait']
          envFrom:
            - secretRef: {name: web}
          ports:
            - {name: http, containerPort: 8080}
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 64Mi}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
          livenessProbe:
            tcpSocket: {port: http}
          volumeMounts:
            - {name: site, mountPath: /www}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector: {app: web}
  ports:
    - {port: 80, targetPort: http}
