apiVersion: v2
name: hooks
description: Jobs that record their order in a claim
version: 1.0.0
