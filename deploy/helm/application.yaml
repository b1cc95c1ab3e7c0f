# An application with `quorate proxy` as its sidecar, for the release `quorate` with `mode: store`. It needs Kubernetes 1.29.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: application
spec:
  selector:
    matchLabels: { app: application }
  template:
    metadata:
      labels: { app: application, quorate-client: "true" }
    spec:
      # These settings and those of the containers meet the restricted policy. The user ID is that of the image, or an assigned one.
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: quorate-proxy
          image: REGISTRY/quorate:0.6.0
          # It starts before the application, and stops after it.
          restartPolicy: Always
          # With tls.secret, mount its ca.crt, and add --tls --cacert FILE.
          args: [proxy, "quorate-nodes:6379", --listen, "127.0.0.1:7000", --metrics, "0.0.0.0:9122"]
          env:
            - name: QUORATE_AUTH
              valueFrom:
                secretKeyRef: { name: quorate, key: password }
          startupProbe:
            httpGet: { path: /live, port: 9122 }
            periodSeconds: 1
            failureThreshold: 30
          # It fails after a change of the password or a reset of the store, but not in an outage.
          livenessProbe:
            httpGet: { path: /live, port: 9122 }
            periodSeconds: 3
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      containers:
        - name: application
          image: REGISTRY/application
          env:
            - { name: REDIS_URL, value: "redis://127.0.0.1:7000" }
            - name: REDIS_PASSWORD
              valueFrom:
                secretKeyRef: { name: quorate, key: password }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
