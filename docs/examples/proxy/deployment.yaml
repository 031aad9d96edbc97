# An application with a standalone proxy as a native sidecar. See docs/getting-started/kubernetes.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels: { app: shop }
  template:
    metadata:
      labels: { app: shop }
    spec:
      automountServiceAccountToken: false
      # The application stops first. The proxy then drains any remaining sessions for up to 12 s.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        # Lets the proxy read its Secret. Any group will do.
        fsGroup: 999
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: proxy
          image: registry.example/quorate:TAG
          args: [proxy]
          restartPolicy: Always
          securityContext: &hardening
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          # Probes connect to the pod's address, so proxy.toml needs http = "0.0.0.0:7017", or "[::]:7017" for IPv6.
          # Never use /ready for the first two: a failure restarts the proxy, which closes all sessions.
          startupProbe:
            httpGet: { port: 7017, path: /live }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { port: 7017, path: /live }
            timeoutSeconds: 5
            failureThreshold: 6
          # Remove this probe if the application should get requests while the primary is unreachable.
          readinessProbe:
            httpGet: { port: 7017, path: /ready }
            periodSeconds: 5
          volumeMounts:
            - { name: proxy-config, mountPath: /etc/quorate/proxy, readOnly: true }
            - { name: proxy-state, mountPath: /var/lib/quorate-proxy }
            - { name: proxy-sockets, mountPath: /run/quorate-proxy }
      containers:
        # A MySQL client in place of your application. It prints the primary's host name every second.
        - name: app
          image: registry.example/quorate:TAG
          command:
            - bash
            - -c
            - |
              trap exit TERM
              while sleep 1; do echo 'SELECT NOW(), @@hostname;'; done |
                mysql --socket=/run/quorate-proxy/read-write.sock --user=app --skip-reconnect --force --unbuffered --skip-column-names &
              wait
          env:
            - name: MYSQL_PWD
              valueFrom:
                secretKeyRef: { name: db-auth, key: password }
          securityContext: *hardening
          volumeMounts:
            - { name: proxy-sockets, mountPath: /run/quorate-proxy, readOnly: true }
      volumes:
        - name: proxy-config
          secret: { secretName: shop-proxy, defaultMode: 0440 }
        - { name: proxy-state, emptyDir: {} }
        - { name: proxy-sockets, emptyDir: {} }
