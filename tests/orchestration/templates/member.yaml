heat_template_version: rocky
parameters:
  text: {type: string}
  words: {type: comma_delimited_list, default: "x,y"}
resources:
  inner: {type: OS::Heat::Value, properties: {value: {get_param: text}}}
outputs:
  text: {value: {get_attr: [inner, value]}}
  words: {value: {get_param: words}}
