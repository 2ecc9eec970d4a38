//! The command line of the console.

/// Where the console is served, and what it may do.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct ConsoleSettings {
    /// Address of the console, the web page of the cluster; empty for none [default: localhost:8080 for a broker without any
    /// configuration, else none]
    #[arg(long = "console-listen", env = "MILENA_CONSOLE_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// The listener at which the console acts for its users [default: the first with logins, else an open one]
    #[arg(long = "console-listener", env = "MILENA_CONSOLE_LISTENER", value_name = "NAME")]
    pub listener: Option<String>,
    /// Names, separated by commas, under which browsers may reach a console without logins, beside localhost and addresses.
    #[arg(long = "console-hosts", env = "MILENA_CONSOLE_HOSTS", value_name = "NAMES", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Lets a console without logins write records and change the cluster.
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
