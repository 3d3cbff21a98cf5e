# Checks that a running cluster can go back to a time, and says what would be lost. It doesn't change the cluster.
#
# To go back, create a task of another name that has status.result.rewind.loss of this one as its consent.
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdOpsTask
metadata:
  name: rewind-look
spec:
  etcdName: etcd-three
  config:
    rewind:
      to:
        time: "2026-05-01T14:04:00Z" # or revision, or snapshot
      # consent: {etcdUID: …, clusterID: …, afterRevision: 4711, lastRevision: 4790, authRevision: 1}
      # discardLaterWrites: true # if clients go on writing
  ttlSecondsAfterFinished: 86400
