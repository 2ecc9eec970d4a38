//! Implements `#[derive(Message)]`, which generates the code that reads and writes a struct with versioned fields.
//!
//! The attributes are documented in `milena_protocol::wire`. The generated code is one call into that module per field, so that
//! about 300 messages compile quickly.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Data, DeriveInput, Fields};

mod attributes;
mod code;
mod versions;

/// Implements `Wire`, `Struct`, `Inspect` and `Default`. With a `#[message(..)]` attribute, also implements `Message`. If that
/// attribute has a `key`, also implements either `Request` or `Record`.
#[proc_macro_derive(Message, attributes(message, field))]
pub fn derive_message(input: TokenStream) -> TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    derive(&input).unwrap_or_else(|error| error.to_compile_error()).into()
}

fn derive(input: &DeriveInput) -> syn::Result<proc_macro2::TokenStream> {
    let Data::Struct(data) = &input.data else {
        return Err(syn::Error::new_spanned(input, "a message must be a struct"));
    };
    let fields = match &data.fields {
        Fields::Named(named) => {
            named.named.iter().map(attributes::Field::parse).collect::<syn::Result<Vec<_>>>()?
        }
        Fields::Unit => Vec::new(),
        Fields::Unnamed(_) => return Err(syn::Error::new_spanned(input, "a message must have named fields")),
    };
    let wire = code::wire(&input.ident, &fields);
    let outermost = match attributes::MessageAttributes::parse(&input.attrs)? {
        Some(outermost) => code::outermost(&input.ident, &outermost, &fields),
        None => quote!(),
    };
    let inspect = code::inspect(&input.ident, &fields);
    Ok(quote!(#wire #inspect #outermost))
}
