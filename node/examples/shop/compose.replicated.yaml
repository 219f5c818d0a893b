# With this override and three nodes, the shop survives the loss of any one of them.
#
#   starling compose -f compose.yaml -f compose.replicated.yaml up -d

services:
  redis:
    # The image's volume would tie Redis to its node. The queue holds no acknowledged order.
    tmpfs: [/data]

volumes:
  orders:
    x-starling:
      copies: 2
      size: 512M
