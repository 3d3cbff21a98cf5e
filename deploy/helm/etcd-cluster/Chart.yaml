apiVersion: v2
name: etcd-cluster
description: One etcd cluster with TLS, backups and users, which an installed Druid runs
type: application
version: 0.7.0
appVersion: 0.7.0
