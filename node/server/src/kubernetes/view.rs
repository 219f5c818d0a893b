//! Presents objects as the `Accept` header asks: whole, as metadata or as a table.

use axum::http::header;
use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::meta;

use super::call::Call;
use super::table;

const META_VERSION: &str = "meta.k8s.io/v1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Whole,
    Metadata,
    Table,
}

impl Form {
    pub(super) fn of(call: &Call) -> Self {
        let mut parameters = call.header(header::ACCEPT).split([',', ';']);
        match parameters.find_map(|parameter| parameter.trim().strip_prefix("as=")) {
            Some("Table") => Self::Table,
            Some("PartialObjectMetadata" | "PartialObjectMetadataList") => Self::Metadata,
            _ => Self::Whole,
        }
    }
}

pub(super) fn object(call: &Call, object: Value) -> Value {
    match Form::of(call) {
        Form::Whole => object,
        Form::Metadata => metadata(&object),
        Form::Table => {
            let version = meta(&object, "resourceVersion").to_owned();
            list(call, vec![object], &version)
        }
    }
}

pub(super) fn list(call: &Call, objects: Vec<Value>, version: &str) -> Value {
    let (names, resource) = (call.route.kind.names, call.route.kind.resource());
    let mut list =
        json!({ "apiVersion": META_VERSION, "metadata": { "resourceVersion": version } });
    match Form::of(call) {
        Form::Whole => {
            list["apiVersion"] = names.api_version.into();
            list["kind"] = format!("{}List", names.kind).into();
            list["items"] = objects.into();
        }
        Form::Metadata => {
            list["kind"] = "PartialObjectMetadataList".into();
            list["items"] = objects.iter().map(metadata).collect();
        }
        Form::Table => {
            let row = |object: Value| {
                let mut row = json!({ "cells": table::row(resource, &object) });
                row["object"] = match call.value("includeObject") {
                    Some("Object") => object,
                    Some("None") => Value::Null,
                    _ => metadata(&object),
                };
                row
            };
            list["kind"] = "Table".into();
            list["columnDefinitions"] = table::columns(resource);
            list["rows"] = objects.into_iter().map(row).collect();
        }
    }
    list
}

fn metadata(object: &Value) -> Value {
    json!({
        "apiVersion": META_VERSION,
        "kind": "PartialObjectMetadata",
        "metadata": object["metadata"],
    })
}
