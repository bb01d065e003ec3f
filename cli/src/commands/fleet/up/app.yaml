apiVersion: management.loft.sh/v1
kind: App
metadata:
  name: hello
spec:
  displayName: Hello
  description: A sample app that stores a greeting in a ConfigMap
  recommendedApp: [virtualcluster, space]
  versions:
    - version: 1.0.0
      readme: Read the greeting with `kubectl get configmap NAME -o yaml`, where NAME is the name of the release.
      parameters:
        - variable: greeting
          label: Greeting
          description: The text to store
          defaultValue: Hello from Hanse
      config:
        manifests: |
          apiVersion: v1
          kind: ConfigMap
          metadata:
            name: {{ .Release.Name | quote }}
          data:
            greeting: {{ .Values.greeting | quote }}
            project: {{ .Values.loft.project | quote }}
