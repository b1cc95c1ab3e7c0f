# The recommended deployment.
mode: store
replicas: 3
