# The defaults: three pods, each with its own blocks.
{}
