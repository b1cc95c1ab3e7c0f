{{- include "quorate.profile" . -}}
{{- if or (not .Values.joins) (include "quorate.hasOldPods" .) }}
# Lets a pod find the others, learn whether it will return, and notice a new password.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, list] }
  - { apiGroups: [""], resources: [pods], verbs: [list] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ include "quorate.secret" . | quote }}], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote .Release.Name }} }
subjects:
  - { kind: ServiceAccount, name: {{ quote .Release.Name }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
