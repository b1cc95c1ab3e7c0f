{{- include "quorate.profile" . -}}
{{- if not .Values.joins }}
{{- $mode := .Values.mode }}
{{- $hasRouter := include "quorate.hasRouter" . | empty | not }}
# Clients connect here: to any node with `mode: cluster`, and otherwise to a port that leads to the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" (dict "root" . "component" (ternary "router" "server" $hasRouter)) | nindent 4 }}
    {{- if eq $mode "replication" }}
    statefulset.kubernetes.io/pod-name: {{ .Release.Name }}-0
    {{- end }}
  ports:
    - { name: redis, port: 6379, targetPort: {{ or (not (empty .Values.profile)) (and (eq $mode "sentinel") (not $hasRouter)) | ternary "plain" 6379 }} }
---
# Here the whole deployment looks like one standalone server.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-plain
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" (dict "root" . "component" "server") | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: plain }
---
# Names for all servers, including those that are not ready, because they have to find each other first.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "quorate.labels" (dict "root" . "component" "server") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" (dict "root" . "component" "server") | nindent 4 }}
  ports:
    - { name: redis, port: 6379 }
    - { name: metrics, port: 9121 }
    # A service mesh encrypts only the ports that a Service names.
    - { name: tcp-plain, port: 6400 }
    {{- if eq $mode "cluster" }}
    - { name: tcp-bus, port: 16379 }
    {{- end }}
{{- if eq $mode "replication" }}
---
# Replicas connect here. The address stays when the primary restarts, so they don't wait for the caches of DNS.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-primary
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" (dict "root" . "component" "server") | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ .Release.Name }}-0
  ports:
    - { name: redis, port: 6379 }
{{- else if eq $mode "sentinel" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-sentinel
  labels: {{- include "quorate.labels" (dict "root" . "component" "sentinel") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" (dict "root" . "component" "sentinel") | nindent 4 }}
  ports:
    - { name: sentinel, port: 26379 }
    - { name: metrics, port: 9121 }
{{- end }}
{{- end }}
