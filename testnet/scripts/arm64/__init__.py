"""`cargo testnet host arm64`: an emulated arm64 machine, alone and beside x86-64 nodes."""
