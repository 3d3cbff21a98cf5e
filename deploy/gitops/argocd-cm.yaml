# Health checks for Argo CD. Merge them into its ConfigMap:
#
#   kubectl -n argocd patch configmap argocd-cm --patch-file argocd-cm.yaml
data:
  resource.customizations.health.druid.gardener.cloud_Etcd: |
    local status = obj.status or {}
    local operation = status.lastOperation or {}

    -- Only conditions that were determined for the newest spec count.
    local function condition(name)
      for _, found in ipairs(status.conditions or {}) do
        if found.type == name and found.observedGeneration == obj.metadata.generation then
          return found
        end
      end
      return {}
    end

    -- A slow node, volume or issuer must not fail a sync.
    local transient = {
      ApiServer = true, CertificatePending = true, PredecessorLeft = true, PodNotCreated = true,
      Unschedulable = true, VolumeNotBound = true, PodNotStarted = true, MemberNotServing = true, EtcdFailing = true,
    }
    for _, fault in ipairs(status.lastErrors or {}) do
      if not transient[fault.code] or condition("Ready").reason == "QuorumLost" then
        return {status = "Degraded", message = fault.description}
      end
    end
    if status.observedGeneration ~= obj.metadata.generation or (status.lastErrors or {})[1] then
      return {status = "Progressing", message = operation.description}
    end
    -- With "Suspended", later sync waves would wait until the Etcd wakes up.
    if obj.spec.replicas == 0 and condition("Ready").reason == "NotChecked" then
      return {status = "Healthy", message = condition("Ready").message}
    end
    for name, bad in pairs({NoAlarms = "False", ClusterIDMismatch = "True"}) do
      if condition(name).status == bad and condition(name).reason ~= "NotChecked" then
        return {status = "Degraded", message = condition(name).message}
      end
    end
    for _, name in ipairs({"Ready", "AllMembersReady", "AllMembersUpdated"}) do
      if condition(name).status ~= "True" and condition(name).reason ~= "UpdatePending" then
        return {status = "Progressing", message = condition(name).message}
      end
    end
    return {status = "Healthy", message = condition("Ready").message}
  resource.customizations.health.druid.gardener.cloud_EtcdOpsTask: &task |
    local status = obj.status or {}
    local health = {Succeeded = "Healthy", Failed = "Degraded", Rejected = "Degraded"}
    return {
      status = health[status.state or ""] or "Progressing",
      message = (status.lastOperation or {}).description or status.lastError or status.progress,
    }
  resource.customizations.health.druid.gardener.cloud_EtcdCopyBackupsTask: *task
  resource.customizations.health.druid.gardener.cloud_EtcdUser: |
    local ready = ((obj.status or {}).conditions or {})[1] or {}
    local health = {AccessGranted = "Healthy", NoIssuer = "Degraded", NotOurs = "Degraded", PolicyRefused = "Degraded"}
    local is_current = ready.observedGeneration == obj.metadata.generation
    local found = ready.status == "Inactive" and "Healthy" or health[ready.reason or ""]
    return {status = is_current and found or "Progressing", message = ready.message}
