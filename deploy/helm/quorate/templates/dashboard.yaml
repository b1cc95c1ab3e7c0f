{{- include "quorate.profile" . -}}
{{- if and .Values.dashboard.enabled (not .Values.joins) }}
{{- $command := list "quorate" "dashboard" "--listen" "[::]:7379" "--watch" (include "quorate.seeds" .) }}
{{- range .Values.dashboard.names }}
{{- $command = concat $command (list "--name" .) }}
{{- end }}
{{- if .Values.dashboard.actions }}
{{- $command = append $command "--actions" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {{- include "quorate.labels" (dict "root" . "component" "dashboard") | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "quorate.podLabels" (dict "root" . "component" "dashboard") | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" (dict "root" . "component" "dashboard") | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" . "component" "dashboard" "user" 999) | nindent 6 }}
      containers:
        - name: dashboard
          {{- include "quorate.container" (dict "root" . "image" .Values.image) | nindent 10 }}
          command: {{ concat $command (include "quorate.connect" . | fromJsonArray) | toJson }}
          env:
            {{- include "quorate.login" . | nindent 12 }}
            {{- if .Values.dashboard.actions }}
            - name: QUORATE_DASHBOARD_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "quorate.secret" . | quote }}, key: dashboard-token } }
            {{- end }}
          ports:
            - { name: http, containerPort: 7379 }
          livenessProbe: { httpGet: { path: /, port: http }, periodSeconds: 10, timeoutSeconds: 5, terminationGracePeriodSeconds: 10 }
          readinessProbe: { httpGet: { path: /, port: http }, periodSeconds: 2 }
          resources:
            requests: { cpu: 20m, memory: 64Mi }
            limits: { memory: 128Mi }
          volumeMounts:
            - { name: files, mountPath: /etc/quorate }
      volumes:
        {{- include "quorate.files" . | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {{- include "quorate.labels" (dict "root" . "component" "dashboard") | nindent 4 }}
spec:
  selector: {{- include "quorate.podLabels" (dict "root" . "component" "dashboard") | nindent 4 }}
  ports:
    - { name: http, port: 7379 }
{{- end }}
