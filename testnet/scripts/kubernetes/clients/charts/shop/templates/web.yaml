apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data:
  index.html: {{ .Values.edition }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
      annotations:
        checksum/page: {{ sha256sum .Values.edition }}
    spec:
      containers:
        - name: nginx
          image: nginx:1.16.0
          ports:
            - {name: http, containerPort: 80}
          readinessProbe:
            httpGet: {port: http}
            periodSeconds: 1
          volumeMounts:
            # Only a new pod sees a change of a subPath.
            - {name: page, mountPath: /usr/share/nginx/html/index.html, subPath: index.html}
      volumes:
        - {name: page, configMap: {name: page}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  # Helm waits for its address.
  type: LoadBalancer
  selector: {app: web}
  ports:
    - {name: http, port: 8088, targetPort: http}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: {{ .Values.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: web, port: {name: http}}
