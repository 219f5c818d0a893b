//! Has no code. Its manifest gives every package selection the same features of dependencies.
