{{- include "quorate.profile" . -}}
{{- include "quorate.checkMode" . }}
{{- include "quorate.check" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" . "component" "server") | nindent 4 }}
  annotations: { quorate/replicas: {{ .Values.replicas | quote }} }
spec:
  serviceName: {{ include "quorate.cluster" . }}-nodes
  replicas: {{ include "quorate.replicas" . }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.podLabels" (dict "root" . "component" "server") | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" (dict "root" . "component" "server" "files" (include "quorate.serverConf" .)) | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" . "component" "server" "user" 999) | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "quorate.grace" . }}
      containers:
        - name: server
          {{- include "quorate.container" (dict "root" . "image" .Values.image) | nindent 10 }}
          {{- include "quorate.process" (dict "root" . "component" "server") | nindent 10 }}
          env:
            {{- include "quorate.login" . | nindent 12 }}
            {{- include "quorate.identity" . | nindent 12 }}
            - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- if include "quorate.zone" . }}
            - { name: ZONE, value: {{ include "quorate.zone" . | quote }} }
            {{- else if eq .Values.separateBy "zone" }}
            - { name: ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            {{- end }}
            - { name: MEMORY_LIMIT, valueFrom: { resourceFieldRef: { resource: limits.memory } } }
            {{- if eq .Values.mode "cluster" }}
            - { name: CLUSTER_SECRET, valueFrom: { secretKeyRef: { name: {{ include "quorate.secret" . | quote }}, key: cluster-secret } } }
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: plain, containerPort: 6400 }
            - { name: metrics, containerPort: 9121 }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: files, mountPath: /etc/quorate }
      volumes:
        {{- include "quorate.files" . | nindent 8 }}
        {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: {} }
        {{- end }}
  {{- if .Values.persistence.enabled }}
  {{- include "quorate.claim" (dict "root" . "size" (include "quorate.storage" .)) | nindent 2 }}
  {{- end }}
