{{- include "quorate.profile" . -}}
{{- /*
After `kubectl scale`, the number of pods belongs to kubectl, and Helm 4 refuses to apply another one. So this Job sets the new number
before the upgrade, which then agrees with it.
*/ -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $replicas := include "quorate.replicas" . }}
{{- $isTaken := false }}
{{- range dig "metadata" "managedFields" list $live }}
{{- $isTaken = or $isTaken (and (ne .manager "helm") (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas")) }}
{{- end }}
{{- if and $isTaken (ne $replicas (dig "spec" "replicas" 0 $live | toString)) }}
{{- $name := printf "%s-scale" .Release.Name }}
{{- $annotations := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ $name }}, annotations: {{ toJson $annotations }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: {{ $name }}, annotations: {{ toJson $annotations }} }
rules:
  - { apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ quote .Release.Name }}], verbs: [patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}, annotations: {{ toJson $annotations }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata: { name: {{ $name }}, annotations: {{ merge (dict "helm.sh/hook-weight" "1") $annotations | toJson }} }
spec:
  backoffLimit: 3
  template:
    metadata: {{- include "quorate.podMetadata" (dict "root" . "component" "scale") | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" . "component" "scale" "user" 999) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale
          {{- include "quorate.container" (dict "root" . "image" .Values.image) | nindent 10 }}
          command: {{ list "quorate" "pod" "scale" .Release.Name $replicas | toJson }}
          resources:
            requests: { cpu: 20m, memory: 64Mi }
            limits: { memory: 64Mi }
{{- end }}
