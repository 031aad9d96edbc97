apiVersion: v2
name: quorate
description: MySQL with automatic failover that loses no acknowledged commit
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
