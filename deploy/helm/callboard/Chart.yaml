apiVersion: v2
name: callboard
description: Storage nodes of a Callboard cluster, and a node beside each pod that has Dapr's annotations
type: application
version: 0.4.0
appVersion: 0.4.0
# Native sidecars, match conditions of webhooks, and ValidatingAdmissionPolicy.
kubeVersion: ">=1.30.0-0"
