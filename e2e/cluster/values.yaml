# Values of the chart for the dev cluster: its images come from files, not from a registry.
image: {registry: localhost/druid, tag: dev}
etcd: {image: "localhost/etcd:3.6", takeoverImage: "localhost/etcd:3.5"}
# The controllers aren't optimized here, and share few processors with the members of many Etcds.
controllers:
  etcd-controller: {resources: {requests: {cpu: 200m}}}
  custodian: {resources: {requests: {cpu: 100m}}}
  compaction-controller: {resources: {requests: {cpu: 50m}}}
  opstask-controller: {resources: {requests: {cpu: 50m}}}
