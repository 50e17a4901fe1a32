heat_template_version: 2021-04-16
parameters:
  stage: {type: string, default: test}
  count: {type: number, default: 2}
  ratio: {type: number, default: "1.5"}
  flag: {type: boolean, default: "yes"}
  words: {type: comma_delimited_list, default: "a, b,c"}
  data: {type: json, default: {list: [1, {deep: true}], text: é}}
conditions:
  live: {equals: [{get_param: stage}, live]}
  mixed: {and: [{not: live}, {or: [{get_param: flag}, {contains: [z, {get_param: words}]}]}]}
resources:
  kept: {type: OS::Heat::TestResource, properties: {value: {get_param: stage}}}
  replaced: {type: OS::Heat::TestResource, properties: {value: {get_attr: [kept, output]}, update_replace: true}}
  optional: {type: OS::Heat::TestResource, condition: live}
  defaulted: {type: OS::Heat::TestResource, properties: {value: {if: [live, given]}}}
  random: {type: OS::Heat::RandomString, properties: {length: {get_param: count}}}
  number: {type: OS::Heat::Value, properties: {type: number, value: {get_param: ratio}}}
  nothing: {type: OS::Heat::None, properties: {any: {get_param: stage}}}
  script: {type: OS::Heat::SoftwareConfig, properties: {config: {get_param: stage}}}
  nested: {type: member.yaml, properties: {text: {get_param: stage}, words: [p, q]}}
  group:
    type: OS::Heat::ResourceGroup
    properties: {count: {get_param: count}, resource_def: {type: member.yaml, properties: {text: n-%index%}}}
outputs:
  parameters: {value: [{get_param: count}, {get_param: ratio}, {get_param: flag}, {get_param: words}]}
  paths: {value: [{get_param: [data, list, 1, deep]}, {get_param: [data, absent]}, {get_param: [words, 0]}]}
  pseudo: {value: [{get_param: OS::stack_name}, {get_param: OS::project_id}]}
  list_join: {value: {list_join: ["-", [a, null, {b: 1, a: é}], {get_param: words}]}}
  str_replace:
    value: {str_replace: {template: $a $ab $c $d $e, params: {$a: $c, $ab: 2, $c: {get_param: data}, $d: true, $e: null}}}
  str_split: {value: [{str_split: [",", "a,,b"]}, {str_split: [",", "a,b", 1]}]}
  repeat: {value: {repeat: {for_each: {<a>: [x, y], <b>: ["1", "2"]}, template: {<a>: <a><b>}}}}
  repeat_pairs: {value: {repeat: {for_each: {<a>: [x, y], <b>: ["1", "2"]}, template: <a><b>, permutations: false}}}
  digest: {value: {digest: [sha256, {get_param: stage}]}}
  map_merge: {value: {map_merge: [{a: 1, b: {c: 1}}, null, {b: {d: 2}}]}}
  map_replace: {value: {map_replace: [{a: x, b: [y]}, {keys: {a: c}, values: {x: z}}]}}
  filter: {value: {filter: [[1, null], [1, 2, null, 3]]}}
  list_concat: {value: [{list_concat: [[1, 2], null, [2]]}, {list_concat_unique: [[1, 2, 3], [2, 1]]}]}
  make_url: {value: {make_url: {scheme: https, host: "2001:db8::1", port: 8, path: a b, query: {q: a&b/c}, fragment: f, username: u@, password: "p:"}}}
  get_file: {value: {get_file: member.yaml}}
  if: {value: [{if: [mixed, a, b]}, {if: [live, only]}, {key: {if: [live, only]}}]}
  conditional: {condition: live, value: {get_attr: [optional, output]}}
  all_attributes: {value: {get_attr: [replaced]}}
  defaulted: {value: {get_attr: [defaulted, output]}}
  values: {value: [{get_attr: [number, value]}, {get_attr: [nothing, any]}, {get_attr: [script, config]}]}
  nested: {value: [{get_attr: [nested, text]}, {get_attr: [nested, words, 1]}, {get_attr: [nested, resource.inner.value]}]}
  group: {value: [{get_attr: [group, text]}, {get_attr: [group, resource.0.text]}, {get_attr: [group, attributes, text]}]}
