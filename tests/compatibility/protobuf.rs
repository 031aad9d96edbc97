//! Checks that released protobuf names, numbers and types are unchanged. A test in `crates/wire`
//! checks that the generated code matches the `.proto` files.

use std::collections::BTreeSet;
use std::path::Path;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MethodDescriptor};
use quorate_tests::ReleasedList;

fn compile_protos() -> DescriptorPool {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto");
    let files = root.join("quorate/v1").read_dir().expect("list proto/");
    let files = files.map(|file| file.expect("list proto/").path());
    let mut compiler = protox::Compiler::new([&root]).expect("create the compiler");
    compiler.open_files(files).expect("compile proto/");
    compiler.descriptor_pool()
}

fn type_name(field: &FieldDescriptor) -> String {
    let name = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let key = type_name(&entry.map_entry_key_field());
            format!("map<{key}, {}>", type_name(&entry.map_entry_value_field()))
        }
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    name.replace("quorate.v1.", "")
}

fn describe_field(field: &FieldDescriptor) -> String {
    let label = match field.containing_oneof() {
        _ if field.field_descriptor_proto().proto3_optional() => "optional ".to_owned(),
        Some(oneof) => format!("oneof {} ", oneof.name()),
        None if field.is_list() => "repeated ".to_owned(),
        None => String::new(),
    };
    let (name, number) = (field.full_name(), field.number());
    format!("{name} = {number} {label}{}", type_name(field))
}

fn describe_method(method: &MethodDescriptor) -> String {
    let stream = |is_streaming| if is_streaming { "stream " } else { "" };
    format!(
        "{} rpc ({}{}) returns ({}{})",
        method.full_name(),
        stream(method.is_client_streaming()),
        method.input().name(),
        stream(method.is_server_streaming()),
        method.output().name(),
    )
}

#[test]
fn released_protobuf_definitions_are_unchanged() {
    let pool = compile_protos();
    let mut current = BTreeSet::new();
    for message in pool.all_messages() {
        current.insert(format!("{} message", message.full_name()));
        current.extend(message.fields().map(|field| describe_field(&field)));
    }
    for enumeration in pool.all_enums() {
        let name = enumeration.full_name();
        current.insert(format!("{name} enum"));
        for value in enumeration.values() {
            current.insert(format!("{name}.{} = {}", value.name(), value.number()));
        }
    }
    for service in pool.services() {
        current.insert(format!("{} service", service.full_name()));
        current.extend(service.methods().map(|method| describe_method(&method)));
    }
    ReleasedList::load("protobuf.txt").assert_all(|entry| current.contains(entry));
}
