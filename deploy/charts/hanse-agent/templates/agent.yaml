{{ include "hanse.agent" (dict "name" .Release.Name "Release" .Release "Chart" .Chart "Values" .Values) }}
