apiVersion: v2
name: shop
description: PostgreSQL without root, and nginx behind an Ingress
version: 1.0.0
