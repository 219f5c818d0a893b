{{/* The spec of a Job that runs a script and then prints the record. */}}
{{- define "job" -}}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: busybox:1.37
          command: [sh, -ec, "({{ . }}) >>/record/order; cat /record/order"]
          volumeMounts:
            - {name: record, mountPath: /record}
      volumes:
        - {name: record, persistentVolumeClaim: {claimName: record}}
{{- end }}
