# Argo CD's health checks for Hanse's kinds, as a patch for the ConfigMap argocd-cm: see docs/guides/gitops.md.
data:
  # Kinds with a phase.
  resource.customizations.health.management.loft.sh_VirtualClusterInstance: &phase |
    local status = obj.status or {}
    local health = { status = "Progressing", message = status.message or "" }
    local is_done = {
      Ready = true, Available = true, Initialized = true, Completed = true, Succeeded = true,
    }
    if status.phase == "Sleeping" then
      -- Not Suspended, which would keep the later sync waves waiting.
      health.status = "Healthy"
    elseif status.observedGeneration ~= nil and status.observedGeneration < (obj.metadata.generation or 0) then
      health.message = "waiting for Hanse to apply the new spec"
    elseif status.phase == "Failed" or status.reason == "ComponentFailed" then
      health.status = "Degraded"
    elseif is_done[status.phase or ""] then
      health.status = "Healthy"
    end
    return health
  resource.customizations.health.management.loft.sh_SpaceInstance: *phase
  resource.customizations.health.management.loft.sh_AppInstance: *phase
  resource.customizations.health.management.loft.sh_Cluster: *phase
  resource.customizations.health.management.loft.sh_NodeProvider: *phase
  resource.customizations.health.management.loft.sh_NodeClaim: *phase
  resource.customizations.health.hanse.dev_VirtualClusterSnapshot: *phase
  resource.customizations.health.hanse.dev_Drill: *phase

  # Kinds that can be used as soon as they exist, and report problems as conditions.
  resource.customizations.health.management.loft.sh_Project: &conditions |
    -- These reasons are no failures, or wait for objects of later sync waves.
    local is_expected = {
      DestinationNotFound = true, DestinationUnavailable = true, NamespaceNotFound = true, Pending = true,
      RemovalPending = true, RolloutProgressing = true, RolloutPaused = true, EndOfLifeSoon = true,
    }
    local health = { status = "Healthy", message = "" }
    for _, condition in ipairs((obj.status or {}).conditions or {}) do
      local is_current = (condition.observedGeneration or 0) >= (obj.metadata.generation or 0)
      if is_current and condition.status == "False" then
        health.message = condition.message
        if not is_expected[condition.reason] and condition.type ~= "SpecSupported" then
          health.status = "Degraded"
          return health
        end
      end
    end
    return health
  resource.customizations.health.management.loft.sh_VirtualClusterTemplate: *conditions
  resource.customizations.health.hanse.dev_GpuReservation: *conditions
  resource.customizations.health.hanse.dev_Webhook: *conditions
