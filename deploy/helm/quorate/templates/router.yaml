{{- include "quorate.profile" . -}}
{{- if include "quorate.hasRouter" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-router
  labels: {{- include "quorate.labels" (dict "root" . "component" "router") | nindent 4 }}
spec:
  replicas: 2
  selector:
    matchLabels: {{- include "quorate.podLabels" (dict "root" . "component" "router") | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" (dict "root" . "component" "router" "files" (.Files.Get "files/haproxy.cfg")) | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" . "component" "router" "user" 99) | nindent 6 }}
      containers:
        - name: haproxy
          {{- include "quorate.container" (dict "root" . "image" .Values.routerImage) | nindent 10 }}
          # As the first process of a container, only a master process obeys SIGTERM.
          command: [haproxy, -W, -db, -f, /etc/quorate/haproxy.cfg]
          env:
            - { name: SERVERS, value: {{ include "quorate.nodes" . }} }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: probes, containerPort: 8404 }
          # A new pod gets clients when it has found the primary. An old one serves them until its Service has dropped it.
          startupProbe: { httpGet: { path: /primary, port: probes }, periodSeconds: 1, failureThreshold: 600 }
          livenessProbe: { tcpSocket: { port: probes }, periodSeconds: 10, terminationGracePeriodSeconds: 10 }
          readinessProbe: { tcpSocket: { port: probes }, periodSeconds: 2 }
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: files, mountPath: /etc/quorate }
      volumes:
        - { name: files, configMap: { name: {{ .Release.Name }}-settings } }
{{- end }}
