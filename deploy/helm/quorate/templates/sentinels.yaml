{{- include "quorate.profile" . -}}
{{- if eq .Values.mode "sentinel" }}
{{- /* Kubernetes refuses to take volumes away, and the chart 0.1.0 always gave them to Sentinels. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-sentinel" .Release.Name) }}
{{- $hasClaims := or .Values.persistence.enabled (dig "spec" "volumeClaimTemplates" list $live) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-sentinel
  labels: {{- include "quorate.labels" (dict "root" . "component" "sentinel") | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-sentinel
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.podLabels" (dict "root" . "component" "sentinel") | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" (dict "root" . "component" "sentinel" "files" (include "quorate.sentinelConf" .)) | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" . "component" "sentinel" "user" 999) | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "quorate.grace" . }}
      containers:
        - name: sentinel
          {{- include "quorate.container" (dict "root" . "image" .Values.image) | nindent 10 }}
          {{- include "quorate.process" (dict "root" . "component" "sentinel") | nindent 10 }}
          env:
            {{- include "quorate.login" . | nindent 12 }}
            {{- include "quorate.identity" . | nindent 12 }}
          ports:
            - { name: sentinel, containerPort: 26379 }
            - { name: metrics, containerPort: 9121 }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 64Mi }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: files, mountPath: /etc/quorate }
      volumes:
        {{- include "quorate.files" . | nindent 8 }}
        {{- if not $hasClaims }}
        - { name: data, emptyDir: {} }
        {{- end }}
  {{- if $hasClaims }}
  {{- include "quorate.claim" (dict "root" . "size" "100Mi") | nindent 2 }}
  {{- end }}
{{- end }}
