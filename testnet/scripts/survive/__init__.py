"""An application with a database survives the loss of one machine, and of all."""
