# Compacts the newest snapshots into one full snapshot now, which also shows that they can be restored.
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdOpsTask
metadata:
  name: compact-snapshots
spec:
  etcdName: etcd-three
  config:
    onDemandSnapshotCompaction: {}
