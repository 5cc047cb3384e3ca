apiVersion: v2
name: caskade
description: A masterless distributed key-value store for Redis clients
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
keywords: [database, key-value, redis]
