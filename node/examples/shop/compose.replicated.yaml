# With this override and three nodes, the shop survives the loss of any one of them.
#
#   starling compose -f compose.yaml -f compose.replicated.yaml up -d

# A service without `replicas` would wait for its node. The database follows its volume.
services:
  proxy:
    deploy: {replicas: 1}
  worker:
    deploy: {replicas: 1}
  redis:
    deploy: {replicas: 1}
    # The image's volume would tie Redis to its node. The queue holds no acknowledged order.
    tmpfs: [/data]

volumes:
  orders:
    x-starling:
      copies: 2
      size: 512M
