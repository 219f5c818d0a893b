apiVersion: v2
name: traefik
description: Traefik as the default Ingress controller, without custom resources
version: 1.0.0
