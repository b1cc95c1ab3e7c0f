apiVersion: v2
name: quorate
description: A Redis-compatible cluster that runs itself, or a primary and replicas with or without Sentinels
type: application
version: 0.7.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
