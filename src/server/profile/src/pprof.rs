//! The format of pprof: a protobuf message, compressed with gzip. Field numbers are those of `profile.proto` in
//! github.com/google/pprof.
//!
//! A profile has the addresses and their mappings beside the names, so that pprof can find the names of a stripped
//! program in its debug file.

use std::collections::HashMap;
use std::io::Write as _;

use prost::Message;

/// Texts are indexes of `string_table`. Ids are positions, counted from 1.
#[derive(Message)]
pub(crate) struct Profile {
    #[prost(message, repeated, tag = 1)]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = 2)]
    pub sample: Vec<Sample>,
    #[prost(message, repeated, tag = 3)]
    mapping: Vec<MappingMessage>,
    #[prost(message, repeated, tag = 4)]
    pub location: Vec<Location>,
    #[prost(message, repeated, tag = 5)]
    pub function: Vec<Function>,
    #[prost(string, repeated, tag = 6)]
    pub string_table: Vec<String>,
    #[prost(int64, tag = 9)]
    time_nanos: i64,
    #[prost(int64, tag = 10)]
    duration_nanos: i64,
    #[prost(message, optional, tag = 11)]
    period_type: Option<ValueType>,
    #[prost(int64, tag = 12)]
    period: i64,
    #[prost(int64, repeated, tag = 13)]
    comment: Vec<i64>,
}

#[derive(Clone, Message)]
struct ValueType {
    #[prost(int64, tag = 1)]
    name: i64,
    #[prost(int64, tag = 2)]
    unit: i64,
}

#[derive(Message)]
pub(crate) struct Sample {
    #[prost(uint64, repeated, tag = 1)]
    pub location_id: Vec<u64>,
    #[prost(int64, repeated, tag = 2)]
    value: Vec<i64>,
    #[prost(message, repeated, tag = 3)]
    label: Vec<Label>,
}

#[derive(Message)]
struct Label {
    #[prost(int64, tag = 1)]
    key: i64,
    #[prost(int64, tag = 2)]
    text: i64,
}

#[derive(Message)]
struct MappingMessage {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    memory_start: u64,
    #[prost(uint64, tag = 3)]
    memory_limit: u64,
    #[prost(uint64, tag = 4)]
    file_offset: u64,
    #[prost(int64, tag = 5)]
    filename: i64,
    #[prost(bool, tag = 7)]
    has_functions: bool,
}

#[derive(Message)]
pub(crate) struct Location {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    mapping_id: u64,
    #[prost(uint64, tag = 3)]
    address: u64,
    #[prost(message, repeated, tag = 4)]
    pub line: Vec<Line>,
}

#[derive(Message)]
pub(crate) struct Line {
    #[prost(uint64, tag = 1)]
    pub function_id: u64,
}

#[derive(Message)]
pub(crate) struct Function {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(int64, tag = 2)]
    pub name: i64,
}

/// The code of one file in the memory of the process.
pub(crate) struct Mapping {
    pub memory_start: u64,
    pub memory_limit: u64,
    file_offset: u64,
    file: String,
}

impl Mapping {
    /// From `/proc/self/maps` (proc(5)). The program comes first, as pprof expects.
    pub fn of_process() -> std::io::Result<Vec<Self>> {
        let parse = |line: &str| {
            let fields = Vec::from_iter(line.splitn(6, ' '));
            let [range, rights, offset, _, _, file] = fields[..] else { return None };
            let number = |text| u64::from_str_radix(text, 16).ok();
            let (start, limit) = range.split_once('-').filter(|_| rights.contains('x'))?;
            Some(Self {
                memory_start: number(start)?,
                memory_limit: number(limit)?,
                file_offset: number(offset)?,
                file: file.trim().to_owned(),
            })
        };
        let maps = std::fs::read("/proc/self/maps")?;
        let mut all = Vec::from_iter(String::from_utf8_lossy(&maps).lines().filter_map(parse));
        let own = Self::of_process as *const () as u64;
        all.sort_by_key(|mapping| !(mapping.memory_start..mapping.memory_limit).contains(&own));
        Ok(all)
    }
}

/// A profile, with the ids of what it has.
#[derive(Default)]
pub(crate) struct ProfileBuilder {
    profile: Profile,
    strings: HashMap<String, i64>,
    functions: HashMap<i64, u64>,
    locations: HashMap<u64, u64>,
}

impl ProfileBuilder {
    /// Each sample has one value for each name and unit in `types`.
    pub fn new(types: &[(&str, &str)], time_ms: i64) -> Self {
        let mut new = Self::default();
        new.string("");
        for (name, unit) in types {
            let value_type = ValueType { name: new.string(name), unit: new.string(unit) };
            new.profile.sample_type.push(value_type);
        }
        new.profile.period_type = new.profile.sample_type.last().cloned();
        new.profile.time_nanos = time_ms.saturating_mul(1_000_000);
        new
    }

    pub fn set_sampling(&mut self, period_ns: i64, duration_ns: i64, mappings: Vec<Mapping>) {
        (self.profile.period, self.profile.duration_nanos) = (period_ns, duration_ns);
        for (Mapping { memory_start, memory_limit, file_offset, file }, id) in mappings.into_iter().zip(1..) {
            let (filename, has_functions) = (self.string(&file), true);
            let mapping =
                MappingMessage { id, memory_start, memory_limit, file_offset, filename, has_functions };
            self.profile.mapping.push(mapping);
        }
    }

    pub fn add_comment(&mut self, text: &str) {
        let comment = self.string(text);
        self.profile.comment.push(comment);
    }

    pub fn add_stack(&mut self, addresses: &[u64], thread: &str, value: Vec<i64>) {
        let location_id = addresses.iter().map(|address| self.location_at(*address)).collect();
        let label = vec![Label { key: self.string("thread"), text: self.string(thread) }];
        self.profile.sample.push(Sample { location_id, value, label });
    }

    /// Adds a sample that has a name in place of a stack.
    pub fn add_name(&mut self, name: &str, value: Vec<i64>) {
        let location_id = vec![self.add_location(0, 0, &[name.to_owned()])];
        self.profile.sample.push(Sample { location_id, value, label: Vec::new() });
    }

    pub fn finish(self) -> std::io::Result<Vec<u8>> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&self.profile.encode_to_vec())?;
        gzip.finish()
    }

    fn string(&mut self, text: &str) -> i64 {
        *self.strings.entry(text.to_owned()).or_insert_with(|| {
            self.profile.string_table.push(text.to_owned());
            self.profile.string_table.len() as i64 - 1
        })
    }

    fn location_at(&mut self, address: u64) -> u64 {
        if let Some(id) = self.locations.get(&address) {
            return *id;
        }
        let mut names = Vec::new();
        // `resolve` expects a return address, and looks at the byte before it.
        backtrace::resolve((address + 1) as *mut _, |symbol| {
            names.extend(symbol.name().map(|name| format!("{name:#}")));
        });
        let mapping =
            self.profile.mapping.iter_mut().find(|m| (m.memory_start..m.memory_limit).contains(&address));
        let mapping_id = mapping.map_or(0, |mapping| {
            mapping.has_functions &= !names.is_empty();
            mapping.id
        });
        let id = self.add_location(mapping_id, address, &names);
        self.locations.insert(address, id);
        id
    }

    /// Several names are those of inlined functions, the innermost first.
    fn add_location(&mut self, mapping_id: u64, address: u64, names: &[String]) -> u64 {
        let mut line = Vec::new();
        for name in names {
            let name = self.string(name);
            let function_id = *self.functions.entry(name).or_insert_with(|| {
                let id = self.profile.function.len() as u64 + 1;
                self.profile.function.push(Function { id, name });
                id
            });
            line.push(Line { function_id });
        }
        let id = self.profile.location.len() as u64 + 1;
        self.profile.location.push(Location { id, mapping_id, address, line });
        id
    }
}
