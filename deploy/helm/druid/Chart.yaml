apiVersion: v2
name: druid
description: Controllers that create, scale, upgrade, back up, restore and repair etcd clusters
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.33.0-0"
