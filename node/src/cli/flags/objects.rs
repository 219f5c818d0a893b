//! The flags that fill in an `ObjectOptions`.

use clap::Args;
use gossip_core::object_ref::ObjectRef;
use starling_api::job::objects::{self, ObjectOptions};

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectArgs {
    /// Provide a secret: NAME[,target=PATH] or NAME,type=env[,target=VARIABLE]
    #[arg(long, alias = "secret-add", value_parser = objects::secret, help_heading = "Process")]
    secret: Vec<ObjectRef>,
    /// Provide a config: NAME[,target=PATH] or NAME,type=env[,target=VARIABLE]
    #[arg(long, alias = "config-add", value_parser = objects::config, help_heading = "Process")]
    config: Vec<ObjectRef>,
}

impl From<ObjectArgs> for ObjectOptions {
    fn from(args: ObjectArgs) -> Self {
        Self { secret: args.secret, config: args.config }
    }
}
