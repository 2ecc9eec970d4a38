//! Command-line options of the console.

/// The console's address and permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct ConsoleSettings {
    /// Address of the web console; `:PORT` binds no wider than the console's listener, and empty disables it [default:
    /// localhost:8080 for a broker without a file or a node id, otherwise disabled]
    #[arg(long = "console-listen", env = "MILENA_CONSOLE_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// The listener that the console uses for its users' requests [default: the first listener with SASL, otherwise one without
    /// authentication]
    #[arg(long = "console-listener", env = "MILENA_CONSOLE_LISTENER", value_name = "NAME")]
    pub listener: Option<String>,
    /// Comma-separated host names that browsers may use for a console without authentication, in addition to localhost and IP
    /// addresses.
    #[arg(long = "console-hosts", env = "MILENA_CONSOLE_HOSTS", value_name = "NAMES", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Allows a console without authentication to write records and change the cluster.
    #[arg(long = "console-writes", env = "MILENA_CONSOLE_WRITES", value_parser = clap::builder::BoolishValueParser::new())]
    pub writes: bool,
    /// A schema registry, from which the console gets the schemas of Avro and Protobuf records.
    #[arg(
        long = "console-schema-registry",
        env = "MILENA_CONSOLE_SCHEMA_REGISTRY",
        value_name = "URL",
        hide_env_values = true
    )]
    pub schema_registry: Option<String>,
}
