# Helm values that open the nodes' port for standalone proxies. See docs/getting-started/kubernetes.md.
# Helm replaces each of these three values completely, so add any entries that your release already has.

# If the pods have IPv6 addresses, use "[::]:7019".
extraConfig: |
  listen.proxies = "0.0.0.0:7019"
  tls.proxy_ca = "/etc/quorate/proxy/proxy-ca.pem"
extraVolumes:
  - { name: proxy-ca, configMap: { name: db-proxy-ca } }
extraVolumeMounts:
  - { name: proxy-ca, mountPath: /etc/quorate/proxy, readOnly: true }
