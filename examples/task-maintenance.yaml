# Compacts the history of etcd, then defragments each member that frees at least 256Mi, the leader last.
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdOpsTask
metadata:
  name: maintenance-now
spec:
  etcdName: etcd-three
  config:
    onDemandMaintenance:
      etcdCompaction: true
      etcdDefragmentation: true
      minReclaimable: 256Mi
