//! Images with real servers and tools: Docker's registry, tinyproxy and docker-credential-pass.

mod access;
mod platforms;
mod servers;
