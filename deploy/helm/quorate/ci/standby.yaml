# The standby of another site, with a backup.
mode: store
replicas: 3
tls: { secret: quorate-tls }
backup: { enabled: true, location: s3://backups/shop, secret: s3, serviceAccount: backup }
link: { enabled: true, peer: "east.example.com:7400", standby: true, secret: link, service: { type: LoadBalancer } }
networkPolicy: { links: [{ ipBlock: { cidr: 203.0.113.0/24 } }] }
