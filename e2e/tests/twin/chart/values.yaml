version: 1
replicas: 1
