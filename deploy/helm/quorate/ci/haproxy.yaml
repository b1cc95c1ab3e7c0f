mode: sentinel
replicas: 3
router: haproxy
