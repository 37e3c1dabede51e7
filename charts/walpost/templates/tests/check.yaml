# `helm test`: runs `walpost check` in the cluster; it changes nothing.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "walpost.fullname" . | trunc 57 }}-check
  # Without the labels that Service and disruption budget look for.
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "walpost.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: check
      args:
        - check
        {{- include "walpost.files" . | nindent 8 }}
      {{- include "walpost.container" . | nindent 6 }}
