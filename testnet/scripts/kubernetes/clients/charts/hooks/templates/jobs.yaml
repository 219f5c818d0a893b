apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: record
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "-1"
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: before
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: hook-succeeded
{{ include "job" (printf "echo before-%d; exit %v" .Release.Revision .Values.exitCode) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: work
{{ include "job" "sleep 1; echo work" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: after
  annotations:
    helm.sh/hook: post-install,post-upgrade
{{ include "job" (printf "echo after-%d" .Release.Revision) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: farewell
  annotations:
    helm.sh/hook: pre-delete
{{ include "job" (printf "echo farewell-%d" .Release.Revision) }}
