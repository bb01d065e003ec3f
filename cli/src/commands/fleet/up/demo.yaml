# Sample data for `hanse up --demo`, in the order of creation. The users have no credentials.
#
# Objects with the label hanse.dev/demo are created if they are missing. The two without it are those that `hanse up`
# creates anyway, and only gain the fields that they lack. The regions eu, us and ap stand for those of the
# installation. No tenant cluster but `demo` starts: the others are created asleep, or ask for a region without a host.
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: alice
  labels: {hanse.dev/demo: "true"}
spec:
  username: alice
  displayName: Alice Moreau
  email: alice@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: bob
  labels: {hanse.dev/demo: "true"}
spec:
  username: bob
  displayName: Bob Okafor
  email: bob@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: chen
  labels: {hanse.dev/demo: "true"}
spec:
  username: chen
  displayName: Chen Wei
  email: chen@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: dana
  labels: {hanse.dev/demo: "true"}
spec:
  username: dana
  displayName: Dana Lindqvist
  email: dana@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: emre
  labels: {hanse.dev/demo: "true"}
spec:
  username: emre
  displayName: Emre Yilmaz
  email: emre@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: farah
  labels: {hanse.dev/demo: "true"}
spec:
  username: farah
  displayName: Farah Haddad
  email: farah@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: gabriel
  labels: {hanse.dev/demo: "true"}
spec:
  username: gabriel
  displayName: Gabriel Souza
  email: gabriel@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: hana
  labels: {hanse.dev/demo: "true"}
spec:
  username: hana
  displayName: Hana Sato
  email: hana@example.com
---
apiVersion: management.loft.sh/v1
kind: Team
metadata:
  name: platform
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Platform
  description: Runs the GPU cloud and the build fleet
  users: [dana, gabriel]
---
apiVersion: management.loft.sh/v1
kind: Team
metadata:
  name: research
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Research
  description: Trains and evaluates models
  users: [bob, chen, hana]
---
apiVersion: management.loft.sh/v1
kind: Team
metadata:
  name: checkout
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Checkout
  description: Builds the payment services
  users: [emre, farah]
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: ml-workspace
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: ML workspace
  description: GPU nodes, a GPU quota and a notebook server for one experiment
  owner: {team: platform}
  versions:
    - version: 1.0.0
      parameters:
        - variable: gpus
          label: GPUs
          description: Number of GPUs that all pods together may request
          section: Compute
          type: number
          min: 1
          max: 16
          defaultValue: "4"
        - variable: gpuModel
          label: GPU model
          description: Model that jobs ask for by default
          section: Compute
          options: [a100, l40s]
          defaultValue: a100
        - variable: experiment
          label: Experiment
          description: Name under which runs are tracked, in lower case
          section: Workspace
          type: string
          required: true
          placeholder: llm-finetune
          validation: "^[a-z0-9]([-a-z0-9]{0,38}[a-z0-9])?$"
      template:
        instanceTemplate:
          spec:
            simulatedNodes: 2
            simulatedGpusPerNode: 8
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: 8h
            policies:
              resourceQuota:
                enabled: true
                quota:
                  count/pods: "50"
                  requests.nvidia.com/gpu: {{ .Values.gpus | quote }}
        objects: |
          apiVersion: v1
          kind: ConfigMap
          metadata: {name: workspace, namespace: default}
          data:
            experiment: {{ .Values.experiment | quote }}
            gpuModel: {{ .Values.gpuModel | quote }}
    - version: 1.1.0
      parameters:
        - variable: gpus
          label: GPUs
          description: Number of GPUs that all pods together may request
          section: Compute
          type: number
          min: 1
          max: 16
          defaultValue: "4"
        - variable: gpuModel
          label: GPU model
          description: Model that jobs ask for by default
          section: Compute
          options: [a100, h100, l40s]
          defaultValue: a100
        - variable: experiment
          label: Experiment
          description: Name under which runs are tracked, in lower case
          section: Workspace
          type: string
          required: true
          placeholder: llm-finetune
          validation: "^[a-z0-9]([-a-z0-9]{0,38}[a-z0-9])?$"
        - variable: notebook
          label: Notebook server
          description: Run JupyterLab in the workspace
          section: Workspace
          type: boolean
          defaultValue: "true"
      template:
        instanceTemplate:
          spec:
            simulatedNodes: 2
            simulatedGpusPerNode: 8
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: 8h
            policies:
              resourceQuota:
                enabled: true
                quota:
                  count/pods: "100"
                  requests.nvidia.com/gpu: {{ .Values.gpus | quote }}
        objects: |
          apiVersion: v1
          kind: ConfigMap
          metadata: {name: workspace, namespace: default}
          data:
            experiment: {{ .Values.experiment | quote }}
            gpuModel: {{ .Values.gpuModel | quote }}
          {{- if .Values.notebook }}
          ---
          apiVersion: apps/v1
          kind: Deployment
          metadata: {name: notebook, namespace: default}
          spec:
            selector:
              matchLabels: {app: notebook}
            template:
              metadata:
                labels: {app: notebook}
              spec:
                containers:
                  - name: jupyter
                    image: quay.io/jupyter/pytorch-notebook:2025-03-14
          {{- end }}
    - version: 2.0.0
      parameters:
        - variable: gpus
          label: GPUs
          description: Number of GPUs that all pods together may request
          section: Compute
          type: number
          min: 1
          max: 16
          defaultValue: "4"
        - variable: gpuModel
          label: GPU model
          description: Model that jobs ask for by default
          section: Compute
          options: [a100, h100, l40s]
          defaultValue: a100
        - variable: experiment
          label: Experiment
          description: Name under which runs are tracked, in lower case
          section: Workspace
          type: string
          required: true
          placeholder: llm-finetune
          validation: "^[a-z0-9]([-a-z0-9]{0,38}[a-z0-9])?$"
        - variable: notebook
          label: Notebook server
          description: Run JupyterLab in the workspace
          section: Workspace
          type: boolean
          defaultValue: "true"
        - variable: packages
          label: Python packages
          description: Contents of requirements.txt
          section: Workspace
          type: multiline
          placeholder: torch==2.5.1
        - variable: notebookToken
          label: Notebook token
          description: Token that JupyterLab asks for. Everyone who can read the tenant cluster can read it
          section: Access and lifetime
          type: password
        - variable: idle
          label: Sleep after
          description: Time without requests after which the workspace sleeps
          section: Access and lifetime
          options: [1h, 4h, 12h]
          defaultValue: 4h
      template:
        instanceTemplate:
          spec:
            simulatedNodes: 2
            simulatedGpusPerNode: 8
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: {{ .Values.idle }}
            policies:
              podSecurityStandard: baseline
              resourceQuota:
                enabled: true
                quota:
                  count/pods: "100"
                  requests.nvidia.com/gpu: {{ .Values.gpus | quote }}
        objects: |
          apiVersion: v1
          kind: ConfigMap
          metadata: {name: workspace, namespace: default}
          data:
            experiment: {{ .Values.experiment | quote }}
            gpuModel: {{ .Values.gpuModel | quote }}
            requirements.txt: {{ .Values.packages | default "" | quote }}
          {{- if .Values.notebook }}
          ---
          apiVersion: apps/v1
          kind: Deployment
          metadata: {name: notebook, namespace: default}
          spec:
            selector:
              matchLabels: {app: notebook}
            template:
              metadata:
                labels: {app: notebook}
              spec:
                containers:
                  - name: jupyter
                    image: quay.io/jupyter/pytorch-notebook:2025-03-14
                    env:
                      - name: JUPYTER_TOKEN
                        value: {{ .Values.notebookToken | default "" | quote }}
          {{- end }}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata:
  name: default
spec:
  displayName: Default
  description: Shared space for trying things out
  members:
    - {kind: Team, group: storage.loft.sh, name: platform, clusterRole: loft-management-project-admin}
    - {kind: User, group: storage.loft.sh, name: hana, clusterRole: loft-management-project-user}
  allowedClusters: [{name: "*"}]
  allowedTemplates:
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: "*"}
  requireTemplate: {disabled: true}
  quotas:
    project: {requests.nvidia.com/gpu: "16"}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata:
  name: ml-research
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: ML research
  description: Model training and evaluation on shared GPUs
  owner: {user: bob}
  members:
    - {kind: User, group: storage.loft.sh, name: bob, clusterRole: loft-management-project-admin}
    - {kind: User, group: storage.loft.sh, name: alice, clusterRole: loft-management-project-user}
    - {kind: Team, group: storage.loft.sh, name: research, clusterRole: loft-management-project-user}
    - {kind: Team, group: storage.loft.sh, name: platform, clusterRole: loft-management-project-viewer}
  allowedClusters: [{name: "*"}]
  allowedTemplates:
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: ml-workspace, isDefault: true}
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: gpu}
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: small}
  quotas:
    project: {virtualclusterinstances: "20", virtualclusterinstances.active: "6", requests.nvidia.com/gpu: "64"}
    user: {virtualclusterinstances: "6"}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata:
  name: payments
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Payments
  description: Staging and test environments of the payment services
  owner: {user: farah}
  members:
    - {kind: User, group: storage.loft.sh, name: farah, clusterRole: loft-management-project-admin}
    - {kind: Team, group: storage.loft.sh, name: checkout, clusterRole: loft-management-project-user}
    - {kind: Team, group: storage.loft.sh, name: platform, clusterRole: loft-management-project-viewer}
  allowedClusters: [{name: "*"}]
  allowedTemplates:
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: standard, isDefault: true}
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: small}
  quotas:
    project: {virtualclusterinstances: "12", requests.cpu: "96", requests.memory: 384Gi}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata:
  name: ci
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Continuous integration
  description: One short-lived tenant cluster per pull request
  owner: {team: platform}
  members:
    - {kind: Team, group: storage.loft.sh, name: platform, clusterRole: loft-management-project-admin}
    - {kind: Team, group: storage.loft.sh, name: checkout, clusterRole: loft-management-project-user}
    - {kind: User, group: storage.loft.sh, name: chen, clusterRole: loft-management-project-viewer}
  allowedClusters: [{name: "*"}]
  allowedTemplates:
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: small, isDefault: true}
    - {kind: VirtualClusterTemplate, group: storage.loft.sh, name: standard}
  requireTemplate: {disabled: true}
  quotas:
    project: {virtualclusterinstances: "8", virtualclusterinstances.active: "4"}
---
apiVersion: management.loft.sh/v1
kind: ProjectSecret
metadata:
  name: dataset-bucket
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Dataset bucket
  description: Read access to the training data (sample values)
  data: {accessKeyId: ZXhhbXBsZQ==, secretAccessKey: bm90LWEtcmVhbC1rZXk=}
---
apiVersion: management.loft.sh/v1
kind: ProjectSecret
metadata:
  name: card-sandbox
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
spec:
  displayName: Card sandbox
  description: Test account at the card processor (sample value)
  data: {apiKey: bm90LWEtcmVhbC1rZXk=}
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: llm-finetune
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  description: Fine-tuning of the 8B model
  owner: {user: alice}
  templateRef: {name: ml-workspace, version: 2.0.0}
  parameters: |
    experiment: llm-finetune
    gpus: 8
    gpuModel: h100
    packages: |
      torch==2.5.1
      transformers==4.46.3
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: vision-eval
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  description: Benchmarks for the image encoder
  owner: {user: alice}
  templateRef: {name: ml-workspace, version: 1.1.0}
  parameters: |
    experiment: vision-eval
    gpus: 2
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: alice-scratch
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {user: alice}
  templateRef: {name: small}
  parameters: |
    team: research
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: speech-asr
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  description: Multilingual speech recognition
  owner: {user: chen}
  templateRef: {name: ml-workspace, version: 1.0.0}
  parameters: |
    experiment: speech-asr
    gpuModel: l40s
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: embeddings
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  owner: {user: chen}
  templateRef: {name: ml-workspace, version: 2.x.x}
  parameters: |
    experiment: embeddings
    notebook: false
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: rl-agents
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  description: Reinforcement learning from tool use
  owner: {user: hana}
  templateRef: {name: ml-workspace, version: 1.x.x}
  parameters: |
    experiment: rl-agents
    gpus: 6
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pretrain-70b
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  description: Pre-training of the 70B model
  owner: {team: research}
  templateRef: {name: ml-workspace, version: 2.x.x}
  parameters: |
    experiment: pretrain-70b
    gpus: 16
    gpuModel: h100
    idle: 12h
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: inference-bench
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  owner: {user: bob}
  templateRef: {name: gpu}
  parameters: |
    gpus: 4
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: diffusion
  namespace: p-ml-research
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {user: bob}
  templateRef: {name: ml-workspace, version: 2.0.0}
  parameters: |
    experiment: diffusion
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: checkout-staging
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  description: Release candidate of the checkout
  owner: {team: checkout}
  templateRef: {name: standard, version: 1.x.x}
  parameters: |
    pods: 200
    podSecurity: restricted
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: ledger-staging
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {team: checkout}
  templateRef: {name: standard, version: 1.1.0}
  parameters: |
    podSecurity: restricted
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: fraud-scoring
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  description: Replay of recorded transactions
  owner: {user: farah}
  templateRef: {name: standard, version: 1.0.0}
  parameters: |
    pods: 150
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: emre-dev
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {user: emre}
  templateRef: {name: small}
  parameters: |
    team: checkout
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: wallet-apac
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  owner: {user: emre}
  templateRef: {name: standard, version: 1.0.0}
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pr-4812
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  owner: {team: platform}
  templateRef: {name: small}
  parameters: |
    team: checkout
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pr-4820
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {team: platform}
  templateRef: {name: small}
  parameters: |
    team: checkout
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pr-4823
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  owner: {team: platform}
  templateRef: {name: small}
  parameters: |
    team: research
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pr-4831
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  owner: {team: platform}
  templateRef: {name: small}
  parameters: |
    team: platform
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: nightly-e2e
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: us
  description: End-to-end tests of the main branch
  owner: {user: gabriel}
  templateRef: {name: standard, version: 1.x.x}
  parameters: |
    pods: 300
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: upgrade-test
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  owner: {user: dana}
  templateRef: {name: standard, version: 1.0.0}
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: load-test
  namespace: p-ci
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: ap
  owner: {user: gabriel}
  templateRef: {name: standard, version: 1.1.0}
  parameters: |
    pods: 500
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: onboarding
  namespace: p-default
  labels: {hanse.dev/demo: "true"}
  annotations: {sleepmode.loft.sh/force: "true"}
spec:
  region: eu
  description: Exercises for new colleagues
  owner: {user: dana}
  templateRef: {name: small}
  parameters: |
    team: platform
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: pix-pilot
  namespace: p-payments
  labels: {hanse.dev/demo: "true"}
spec:
  region: south-america
  description: Waits for a connected cluster in South America
  owner: {user: farah}
  templateRef: {name: standard, version: 1.x.x}
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: demo
  namespace: p-default
spec:
  description: A running tenant cluster with sample workloads
  template:
    objects: |
      apiVersion: v1
      kind: Namespace
      metadata: {name: inference}
      ---
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: web, namespace: default}
      spec:
        replicas: 2
        selector:
          matchLabels: {app: web}
        template:
          metadata:
            labels: {app: web}
          spec:
            containers:
              - name: web
                image: nginx:1.27
                resources:
                  requests: {cpu: 100m, memory: 128Mi}
      ---
      apiVersion: v1
      kind: Service
      metadata: {name: web, namespace: default}
      spec:
        selector: {app: web}
        ports: [{port: 80}]
      ---
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: cache, namespace: default}
      spec:
        replicas: 1
        selector:
          matchLabels: {app: cache}
        template:
          metadata:
            labels: {app: cache}
          spec:
            containers:
              - name: cache
                image: redis:7.4
                resources:
                  requests: {cpu: 250m, memory: 512Mi}
      ---
      apiVersion: v1
      kind: Service
      metadata: {name: cache, namespace: default}
      spec:
        selector: {app: cache}
        ports: [{port: 6379}]
      ---
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: model-server, namespace: inference}
      spec:
        replicas: 3
        selector:
          matchLabels: {app: model-server}
        template:
          metadata:
            labels: {app: model-server}
          spec:
            containers:
              - name: model-server
                image: vllm/vllm-openai:v0.6.4
                resources:
                  requests: {cpu: 500m, memory: 2Gi}
              - name: metrics
                image: prom/statsd-exporter:v0.28.0
      ---
      apiVersion: v1
      kind: Service
      metadata: {name: model-server, namespace: inference}
      spec:
        selector: {app: model-server}
        ports: [{port: 8000}]
      ---
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: model-settings, namespace: inference}
      data: {model: assistant-8b, maxBatchSize: "32"}
